package celltest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A leader is cut off with entries on their way. The others write snapshots at the start of the next term, which takes them
// a while, and many writes go on meanwhile. When the old leader comes back, it must catch up.
func TestDeposedLeaderAfterSlowSnapshot(t *testing.T) {
	var slow atomic.Bool
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		old := cell.Leader()
		time.Sleep(5 * time.Second) // until its duties at the start of a term are done
		for i := range 20 {
			mustSet(t, old, fmt.Sprint("/before", i), "")
		}
		rest := others(3, cell.Index(old))
		cell.Partition([]int{cell.Index(old)}, rest)
		var lost sync.WaitGroup
		for i := range 8 {
			lost.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
				defer cancel()
				_, _ = old.Set(ctx, fmt.Sprint("/lost", i), nil)
			})
			time.Sleep(time.Millisecond) // each in an entry of its own, as far as they may be
		}
		next, third := cell.Node(rest[0]), cell.Node(rest[1])
		for next.Status().Role != chubby.RoleLeader {
			next, third = third, next
			time.Sleep(time.Millisecond)
		}
		if err := next.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		slow.Store(true)
		snapshots := make(chan error, 2)
		for _, n := range []*chubby.Node{next, third} {
			go func() { snapshots <- n.Snapshot(t.Context()) }()
		}
		time.Sleep(time.Millisecond) // they have begun
		for i := range 400 {
			mustSet(t, next, fmt.Sprint("/new", i), "")
		}
		if err := errors.Join(<-snapshots, <-snapshots); err != nil {
			t.Fatal(err)
		}
		slow.Store(false)
		lost.Wait()
		if err := next.TransferLeadership(t.Context(), third.Status().ID); err != nil {
			t.Fatal(err)
		}
		cell.Delay(time.Millisecond, 2*time.Millisecond)
		cell.Heal()
		time.Sleep(10 * time.Second)
		if got, want := memberOf(old).Root().Index(), memberOf(next).Root().Index(); got != want {
			stats := memberOf(old).Raft().Stats()
			t.Errorf("10 s after it came back, the old leader has applied %d of %d entries; raft's log there ends at %s, its last snapshot at %s",
				got, want, stats["last_log_index"], stats["last_snapshot_index"])
		}
	}, func(o *chubby.Options) {
		inner := o.Hooks.Storage
		o.Hooks.Storage = func(op string) error {
			if op == "snapshot" && slow.Load() {
				time.Sleep(2 * time.Second)
			}
			return inner(op)
		}
	})
}
