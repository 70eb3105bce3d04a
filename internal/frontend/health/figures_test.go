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

// No finding advises a transfer, or stopping the Raft leader, if the election may need a slow disk.
func TestTransferIsAdvisedOnlyWithFastQuorum(t *testing.T) {
	for _, test := range []struct {
		name     string
		slow     []int // web-0 is the Raft leader
		nonvoter bool  // web-2 has no vote
		want     bool
	}{
		{"only the Raft leader", []int{0}, false, true},
		{"all", []int{0, 1, 2}, false, false},
		{"the Raft leader and a follower", []int{0, 2}, false, false},
		{"a follower", []int{2}, false, false},
		{"the Raft leader, whose vote is needed", []int{0}, true, false},
	} {
		for stalled := range 3 {
			f := healthy(3)
			f.status(0).Members[2].Voter = !test.nonvoter
			for _, i := range test.slow {
				f.status(i).SlowestWrite = 800 * time.Millisecond
			}
			f.status(1).Stalled, f.status(2).Stalled = stalled > 0, stalled > 1
			for _, found := range Evaluate(f.answers, f.view).Findings {
				advice := found.Cure + strings.Join(found.Type, " ")
				got := strings.Contains(advice, "transfer") || strings.Contains(advice, "stop web-0")
				if (found.Kind == SlowDisk || found.Kind == Stalled) && got != test.want {
					t.Errorf("%s, %d stalled: got %q, want a transfer: %t", test.name, stalled, advice, test.want)
				}
			}
		}
	}
}

// A write that any busy machine can have does not hide the advice for a Raft leader with a broken network.
func TestMildlySlowDiskKeepsAdviceForStalledFollowers(t *testing.T) {
	f := healthy(3)
	f.status(1).Stalled, f.status(2).Stalled, f.status(2).SlowestWrite = true, true, 150*time.Millisecond
	for _, found := range Evaluate(f.answers, f.view).Findings {
		if found.Kind == Stalled && strings.Contains(found.Cure, "transfer") {
			return
		}
	}
	t.Error("no finding advises a transfer")
}
