package celltest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A dialled Client replaces a member that lost its disk. It is told at once what is waited for, a new cell leader is asked again,
// and who gives up hears what was lacking.
func TestDialledReplaceMember(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		mustSet(t, cell.Node(0), "/x", "1")
		gone := others(3, cell.Index(cell.Leader()))[0]
		id := fmt.Sprint("n", gone)
		cell.Wipe(gone, false)
		time.Sleep(10 * time.Second)
		began, first := time.Now(), time.Duration(0)
		err := c.ReplaceMember(within(t, 20*time.Second), id, func(string) {
			if first == 0 {
				first = time.Since(began)
			}
		})
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, chubby.ErrUncertain) || !strings.Contains(err.Error(), "start it with an empty directory") {
			t.Errorf("without a new node: %v", err)
		}
		if first == 0 || first > time.Second {
			t.Errorf("the first step was told after %v", first)
		}
		done := make(chan error, 1)
		go func() { done <- c.ReplaceMember(within(t, 5*time.Minute), id, nil) }()
		time.Sleep(5 * time.Second)
		if err := cell.Leader().TransferLeadership(within(t, time.Minute), ""); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		cell.Restart(gone)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		list, err := c.Members(within(t, time.Minute))
		if err != nil || len(list) != 3 {
			t.Errorf("%+v, %v", list, err)
		}
		for _, m := range list {
			if !m.Voter {
				t.Errorf("%s has no vote", m.ID)
			}
		}
		wantGet(t, cell.Node(gone), "/x", "1")
	})
}
