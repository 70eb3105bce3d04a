package celltest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// overtakenDials is a network that delays the dials which begin while isSlow is set.
type overtakenDials struct {
	chubby.Network
	isSlow *atomic.Bool
}

func (n overtakenDials) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if n.isSlow.Load() {
		select {
		case <-time.After(800 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return n.Network.Dial(ctx, addr)
}

// ReplaceMember succeeds if the empty node's own request admits it while the Raft leader still dials it.
func TestReplaceMemberSucceedsWhenOvertaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isSlow atomic.Bool
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Network = overtakenDials{o.Network, &isSlow} })
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		cell.Leader()
		time.Sleep(2 * time.Second)
		cell.Wipe(2, false)
		time.Sleep(3 * time.Second)
		cell.Restart(2)
		for len(cell.Leader().Status().Fresh) == 0 && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		isSlow.Store(true)
		time.AfterFunc(time.Millisecond, func() { isSlow.Store(false) })
		if err := cell.Leader().ReplaceMember(ctx, "n2", nil); err != nil {
			t.Error(err)
		}
	})
}

// AddVoter and AddNonvoter succeed if the node's own request admits it while the Raft leader still dials it.
func TestAddMemberSucceedsWhenOvertaken(t *testing.T) {
	for _, nonvoter := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var isSlow atomic.Bool
			cell := chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Network = overtakenDials{o.Network, &isSlow} })
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			add := cell.Leader().AddVoter
			if nonvoter {
				add = cell.Leader().AddNonvoter
			}
			isSlow.Store(true)
			added := make(chan error, 1)
			cell.Add(func(o *chubby.Options) {
				o.Nonvoter = nonvoter
				id, addr := o.ID, o.Listen
				go func() { added <- add(ctx, id, addr) }()
				synctest.Wait()
				isSlow.Store(false)
			})
			if err := <-added; err != nil {
				t.Errorf("Nonvoter %t: %v", nonvoter, err)
			}
		})
	}
}
