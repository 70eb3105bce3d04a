package health

import (
	"fmt"
	"strings"
	"testing"
)

// wantInOrder checks that the parts first occur in text in the given order.
func wantInOrder(t *testing.T, text string, parts ...string) {
	t.Helper()
	last := -1
	for _, part := range parts {
		at := strings.Index(text, part)
		if at <= last {
			t.Fatalf("got %q, want %q in that order", text, parts)
		}
		last = at
	}
}

// Two cells get one fix, which backs up keys in memory before the writers stop, and keys on disks afterwards.
func TestFixForTwoCellsOrdersBackupAndStop(t *testing.T) {
	disks := func() *fixture { return healthy(3) }
	replicas := func() *fixture { return healthy(3).expect(3) }
	withoutExpect := func() *fixture {
		f := healthy(3)
		for i := range f.answers {
			f.status(i).Dir = ""
		}
		return f
	}
	memoryFirst := []string{"back up each cell that has nodes without disks", "stop all writers",
		"keep those nodes running", "back up each cell that has a quorum"}
	for _, c := range []struct {
		name         string
		older, newer func() *fixture
		steps        []string
	}{
		{"both have disks", disks, disks, []string{"stop all writers", "back up"}},
		{"neither has disks", replicas, replicas, []string{"stop no replica", "back up", "Reconnect"}},
		{"only the older has disks", disks, replicas, memoryFirst},
		{"only the newer has disks", replicas, disks, memoryFirst},
		{"neither has disks or Expect", withoutExpect, withoutExpect, memoryFirst},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := c.older()
			for i, p := range c.newer().answers[:2] {
				p.Status.ID, p.Status.CellID, p.Status.Epoch = fmt.Sprint("new-", i), "decaf", 2
				p.Addr = p.Status.ID + ":8900"
				f.answers = append(f.answers, p)
			}
			r := Evaluate(f.answers, f.view)
			if r.State != Degraded || len(r.Findings) != 1 || r.Findings[0].Kind != TwoCells {
				t.Fatalf("got\n%s\nwant one finding about two cells", r.Advice())
			}
			wantInOrder(t, r.Findings[0].Text, "new-0", "new-1", "is newer")
			wantInOrder(t, r.Findings[0].Cure, c.steps...)
			wantInOrder(t, r.Next, c.steps[0])
		})
	}
}
