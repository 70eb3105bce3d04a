package celltest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A follower whose acknowledgements were lost keeps its state and its place in the quorum when it
// gets a snapshot that ends before its own log does.
func TestFollowerSurvivesSnapshotBehindItsLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.MaxLogBytes = 1 << 20 })
		leader := cell.Leader()
		at := cell.Index(leader)
		far, third := (at+1)%3, (at+2)%3
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		write := func(times, bytes int) {
			t.Helper()
			for range times {
				if _, err := leader.Set(ctx, "/a", make([]byte, bytes)); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Millisecond)
			}
		}
		cell.Delay(time.Millisecond, time.Millisecond)
		write(1, 1)
		time.Sleep(5 * time.Second) // until the duties at the start of a term are done

		cell.Cut(far, at)
		write(28, 24<<10) // more than the leader keeps, and too little for a snapshot on the follower
		if err := leader.Snapshot(ctx); err != nil {
			t.Fatal(err)
		}
		write(5, 1)
		before := cell.Node(far).Status().Revision
		time.Sleep(2 * time.Second) // The stream breaks, and the acknowledgements are lost with it.
		cell.Heal()
		time.Sleep(3 * time.Second)

		if now := cell.Node(far).Status().Revision; now < before {
			cell.Kill(far) // It would get one snapshot after the other.
			t.Fatalf("the follower went back from revision %d to %d", before, now)
		}
		cell.Kill(third)
		write(1, 1)
	})
}
