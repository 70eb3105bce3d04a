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

// TestLeadersDiskCounts has a write reach one follower of two and the memory of the leader, whose
// disk then loses it. It was never on a majority of disks, so nobody may have believed in it.
func TestLeadersDiskCounts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		ctx := t.Context()
		leader := cell.Leader()
		l := cell.Index(leader)
		b, c := (l+1)%3, (l+2)%3
		if _, err := leader.Set(ctx, "/known", []byte("1")); err != nil {
			t.Fatal(err)
		}
		cell.Stop(c) // a partition could still deliver the write to it, later
		cell.StallDisk(l)
		result := make(chan error, 1)
		go func() {
			_, err := leader.Set(ctx, "/lost", []byte("2"))
			result <- err
		}()
		time.Sleep(400 * time.Millisecond) // raft tells the commit index again and again
		if got := cell.Node(b).Status(); got.CommitIndex != leader.Status().AppliedIndex {
			t.Errorf("the follower knows of %d as committed, the leader has executed %d", got.CommitIndex, leader.Status().AppliedIndex)
		}
		select {
		case err := <-result:
			t.Fatalf("Set = %v before the leader's disk had it: one disk of three is no majority", err)
		default:
		}
		cell.Break(l, errors.New("input/output error"))
		cell.Resume(l)
		if err := <-result; !errors.Is(err, chubby.ErrUncertain) {
			t.Errorf("Set = %v on a node that lost its disk, want ErrUncertain", err)
		}
		<-leader.Done()

		cell.Partition([]int{l, c}, []int{b})
		cell.Restart(l)
		cell.Restart(c)
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if _, err := cell.Leader().Set(ctx, "/next", []byte("3")); err != nil {
			t.Fatal(err)
		}
		cell.Heal()
		for i := range 3 {
			if _, err := cell.Node(i).Get(ctx, "/lost"); !errors.Is(err, chubby.ErrNotFound) {
				t.Errorf("node %d has what no majority ever had: %v", i, err)
			}
			if _, err := cell.Node(i).Get(ctx, "/next"); err != nil {
				t.Errorf("node %d: %v", i, err)
			}
		}
	})
}

// TestSlowDiskBesideOthers has every disk take a while: the leader's must work beside those of its
// followers.
func TestSlowDiskBesideOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const flush = 10 * time.Millisecond
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) {
			before := o.Hooks.Storage
			o.Hooks.Storage = func(op string) error {
				if op == "log" {
					time.Sleep(flush)
				}
				return before(op)
			}
		})
		leader := cell.Leader()
		if _, err := leader.Set(t.Context(), "/a", nil); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		const n = 20
		for range n {
			if _, err := leader.Set(t.Context(), "/a", nil); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start) / n; took < flush || took > flush*3/2 {
			t.Errorf("a write took %v where each disk takes %v", took, flush)
		}
	})
}
