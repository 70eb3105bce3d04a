package health

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// When several members are low on disk space, the health report advises fixing first the member
// that already refuses writes.
func TestHealthAdviceStartsWithMemberWhoseDiskIsFull(t *testing.T) {
	f := healthy(3)
	f.status(0).DiskFree, f.status(0).SlowestWrite = 200<<20, 2*time.Second
	f.status(1).DiskFree = 100 << 20
	f.status(2).DiskFree = 300 << 20
	if next := Evaluate(f.answers, f.view).Next; !strings.Contains(next, "disk of web-1") {
		t.Errorf("no disk is full: %q, want the shortest, of web-1", next)
	}
	f.status(2).Refused = []chubby.Refusal{{Limit: limitMinFreeDisk, Has: 300 << 20, Most: 1 << 30}}
	if next := Evaluate(f.answers, f.view).Next; !strings.Contains(next, "disk of web-2") {
		t.Errorf("%q, want the full disk of web-2", next)
	}
}
