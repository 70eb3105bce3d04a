package celltest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Whoever gives up on an EndSession is told that the session may end all the same, and it does. Members changes nothing, so there is no
// doubt about it.
func TestOperatorsKnowTheirDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		lead := cell.Leader()
		holder, err := cell.Node((cell.Index(lead)+1)%3).NewSession(t.Context(), chubby.SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if err := lead.EndSession(short, holder.ID()); !errors.Is(err, chubby.ErrUncertain) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("EndSession that was given up: %v", err)
		}
		select {
		case <-holder.Done():
		case <-time.After(time.Minute):
			t.Error("the session has not ended after a minute")
		}

		follower := (cell.Index(lead) + 2) % 3
		cell.Partition([]int{follower}, []int{cell.Index(lead), (cell.Index(lead) + 1) % 3})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if _, err := cell.Node(follower).Members(ctx); err == nil || errors.Is(err, chubby.ErrUncertain) {
			t.Errorf("Members without a leader: %v", err)
		}
		cell.Heal()
	})
}
