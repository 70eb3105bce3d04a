package health

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// When one member's disk is so full that it refuses writes, the health report tells the operator to
// fix that disk before any other.
func TestNextNamesTheFullDisk(t *testing.T) {
	f := healthy(3)
	f.status(0).DiskFree, f.status(0).SlowestWrite = 200<<20, 2*time.Second
	f.status(1).DiskFree = 100 << 20
	f.status(2).DiskFree = 300 << 20
	if next := Judge(f.answers, f.view).Next; !strings.Contains(next, "disk of web-1") {
		t.Errorf("no disk is full: %q, want the shortest, of web-1", next)
	}
	f.status(2).Refused = []chubby.Refusal{{Limit: limitMinFreeDisk, Has: 300 << 20, Most: 1 << 30}}
	if next := Judge(f.answers, f.view).Next; !strings.Contains(next, "disk of web-2") {
		t.Errorf("%q, want the full disk of web-2", next)
	}
}
