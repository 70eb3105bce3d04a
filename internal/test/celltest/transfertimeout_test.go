package celltest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// TransferLeadership gives up at each step that hangs, and the Raft leader then takes writes again.
func TestTransferTimesOutAtEachStep(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, tt := range []struct {
		name  string
		cause func(t *testing.T, cell *chubbytest.Cell, target, third int)
		want  error
		says  string
	}{
		{"target freezes", func(_ *testing.T, cell *chubbytest.Cell, target, _ int) {
			cell.Pause(target)
		}, chubby.ErrConflict, "does not answer"},
		{"last write hangs", func(t *testing.T, cell *chubbytest.Cell, target, third int) {
			leader := cell.Leader()
			cell.StallDisk(target)
			cell.StallDisk(third)
			if _, err := leader.Set(within(t, time.Millisecond), "/a", nil); err == nil {
				t.Fatal("a write was committed without the followers")
			}
		}, chubby.ErrNoQuorum, "not committed in time"},
		{"target cannot store its term", func(_ *testing.T, cell *chubbytest.Cell, target, _ int) {
			cell.StallDisk(target)
		}, chubby.ErrConflict, "did not take over"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				rest := others(3, cell.Index(leader))
				mustSet(t, leader, "/a", "")
				time.Sleep(2 * time.Second) // The cell writes its own first entries.
				tt.cause(t, cell, rest[0], rest[1])
				defer cell.Resume(rest[0])
				err := leader.TransferLeadership(within(t, 3*time.Second), fmt.Sprint("n", rest[0]))
				if !errors.Is(err, tt.want) || !strings.Contains(err.Error(), tt.says) {
					t.Errorf("got %v, want %v with %q", err, tt.want, tt.says)
				}
				cell.Resume(rest[1])
				mustSet(t, leader, "/a", "")
			})
		})
	}
}

// TransferLeadership gives up in a pair with a witness whose other node is dead.
func TestTransferTimesOutWithoutSuccessor(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		p.Crash(p.other)
		mustSet(t, p.Node(p.lead), "/a", "")
		err := p.Node(p.lead).TransferLeadership(within(t, 3*time.Second), "")
		if !errors.Is(err, chubby.ErrConflict) || errors.Is(err, chubby.ErrUncertain) {
			t.Errorf("got %v, want a certain ErrConflict", err)
		}
	})
}
