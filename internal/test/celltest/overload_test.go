package celltest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Thousands who call at once wait and are served, and so are those who call while the cell does not
// answer: neither is overload. There is an end to it; who comes later is refused, at once, with
// nothing done. What frees something goes first.
func TestBurst(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	const most = 1024 + 4096 // on their way, and waiting for a place
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Node(0)
		lock := mustLock(t, n, "/l")
		var done atomic.Int64
		var wg sync.WaitGroup
		crowd := func(callers int) {
			for i := range callers {
				wg.Go(func() {
					if _, err := n.Set(t.Context(), fmt.Sprint("/", i%100), nil); err != nil {
						t.Errorf("call %d: %v", i, err)
					}
					done.Add(1)
				})
			}
			synctest.Wait()
		}
		crowd(most)
		wg.Wait()

		done.Store(0)
		cell.Partition([]int{0}, []int{1}, []int{2})
		crowd(most / 2)
		time.Sleep(2 * time.Second)
		crowd(most - most/2)
		before := time.Now()
		for range 100 {
			if _, err := n.Set(t.Context(), "/late", nil); !errors.Is(err, chubby.ErrOverloaded) || errors.Is(err, chubby.ErrUncertain) {
				t.Fatalf("got %v, want ErrOverloaded", err)
			}
		}
		if took := time.Since(before); took != 0 {
			t.Errorf("100 refusals took %v", took)
		}
		if done.Load() != 0 {
			t.Fatalf("%d writes without a majority", done.Load())
		}
		unlocked := make(chan error, 1)
		go func() { unlocked <- lock.Unlock(t.Context()) }()
		synctest.Wait()
		cell.Heal()
		if err := <-unlocked; err != nil {
			t.Errorf("unlock: %v", err)
		}
		if waiting := most - done.Load(); waiting < 1000 {
			t.Errorf("an unlock waited for all but %d of %d writes", waiting, most)
		}
		wg.Wait()
		if _, err := n.Get(t.Context(), "/late"); !errors.Is(err, chubby.ErrNotFound) {
			t.Errorf("what was refused: got %v, want ErrNotFound", err)
		}
		mustSet(t, n, "/late", "") // the crowd has gone
	})
}

// Writes that come through a follower wait behind the leader's own. When many large ones come on
// both, those of the follower are not to get the crumbs.
func TestFollowersShare(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		follower := cell.Node(others(3, cell.Index(leader))[0])
		for i := range 3 {
			cell.SlowDisk(i, 10*time.Millisecond)
		}
		value := make([]byte, 8000) // 16 fill an entry of the log, or a frame
		end := time.Now().Add(2 * time.Second)
		write := func(n *chubby.Node, done *atomic.Int64) {
			for time.Now().Before(end) {
				if _, err := n.Set(t.Context(), "/a", value); err != nil {
					t.Error(err)
					return
				}
				done.Add(1)
			}
		}
		var atLeader, atFollower atomic.Int64
		var wg sync.WaitGroup
		for range 400 {
			wg.Go(func() { write(leader, &atLeader) })
			wg.Go(func() { write(follower, &atFollower) })
		}
		wg.Wait()
		if atFollower.Load() < atLeader.Load()/3 {
			t.Errorf("%d writes through a follower, %d through the leader", atFollower.Load(), atLeader.Load())
		}
	})
}

// A call that was given up while it waited for its session counts no more: others may come in its
// stead.
func TestGivenUpCallsLeave(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Node(0)
		mustSet(t, n, "/a", "")
		cell.Partition([]int{0}, []int{1}, []int{2})
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cell.Heal()
		for range 1024 { // as many as a session has on their way
			wg.Go(func() {
				if _, err := n.Set(t.Context(), "/a", nil); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			var impatient sync.WaitGroup
			for range 2500 {
				impatient.Go(func() {
					if _, err := n.Set(ctx, "/a", nil); !errors.Is(err, context.DeadlineExceeded) {
						t.Errorf("got %v, want context.DeadlineExceeded", err)
					}
				})
			}
			impatient.Wait()
			cancel()
			if t.Failed() {
				return
			}
		}
	})
}

// Ten times as many calls as the cell can do, from callers with little patience: the cell does as
// much as ever, in time for those who asked; the rest are refused at once; few wait; and sessions
// with short leases live on. With one session, whose own calls wait for each other, with a few,
// whose calls do so too, and with many, which meet in their node. Dialled clients do not know of
// each other; once they have settled, what they cannot bring to the cell is refused at once too.
func TestOverload(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		sessions int
		dialled  bool
		disk     time.Duration // for each entry
		patience time.Duration // of callers
		settle   time.Duration // while calls of a burst wait in their clients, which do not know of each other
	}{
		{sessions: 1, disk: 50 * time.Millisecond, patience: time.Second},
		{sessions: 3, disk: 50 * time.Millisecond, patience: time.Second},
		{sessions: 100, disk: 50 * time.Millisecond, patience: time.Second},
		{sessions: 4, disk: 25 * time.Millisecond, patience: 2 * time.Second, dialled: true, settle: time.Second / 2},
	} {
		sessions := c.sessions
		t.Run(fmt.Sprintf("sessions=%d,dialled=%v", sessions, c.dialled), func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				n := cell.Leader().Client
				var handles []*chubby.Handle
				for i := range sessions {
					if c.dialled {
						n = cell.Dial()
					}
					s, err := n.NewSession(t.Context(), chubby.SessionOptions{})
					if err != nil {
						t.Fatal(err)
					}
					h, err := s.OpenHandle(t.Context(), fmt.Sprint("/", i), chubby.HandleOptions{Write: true, Create: true})
					if err != nil {
						t.Fatal(err)
					}
					handles = append(handles, h)
				}
				var locks []*chubby.Lock
				for i := range 3 {
					s, err := cell.Node(i).NewSession(t.Context(), chubby.SessionOptions{Lease: time.Second})
					if err != nil {
						t.Fatal(err)
					}
					locks = append(locks, mustLock(t, s, fmt.Sprint("/held/", i)))
				}
				for i := range 3 {
					cell.SlowDisk(i, c.disk)
				}
				value := make([]byte, 1000) // 130 of them fill an entry of the log
				set := func(ctx context.Context, i int) error {
					_, err := handles[i%sessions].SetContents(ctx, value)
					return err
				}

				length := 2 * time.Second
				if c.dialled {
					length = time.Second // their calls cost more than the others'
				}
				var peak, done, refused, slow, late, waiting, most atomic.Int64
				var wg sync.WaitGroup
				end := time.Now().Add(length)
				for i := range 1000 { // as many as are never refused
					wg.Go(func() {
						for time.Now().Before(end) {
							if err := set(t.Context(), i); err != nil {
								t.Error(err)
								return
							}
							if time.Now().Before(end) {
								peak.Add(1)
							}
						}
					})
				}
				wg.Wait()

				calls := int(10 * peak.Load())
				end = time.Now().Add(length)
				settled := time.Now().Add(c.settle)
				for i := range calls {
					if i%100 == 0 {
						time.Sleep(100 * length / time.Duration(calls))
					}
					wg.Go(func() {
						ctx, cancel := context.WithTimeout(t.Context(), c.patience)
						defer cancel()
						now := waiting.Add(1)
						defer waiting.Add(-1)
						for was := most.Load(); was < now && !most.CompareAndSwap(was, now); was = most.Load() {
						}
						begun := time.Now()
						err := set(ctx, i)
						switch took := time.Since(begun); {
						case err == nil:
							if time.Now().Before(end) {
								done.Add(1)
							}
						case errors.Is(err, context.DeadlineExceeded):
							late.Add(1)
						case !errors.Is(err, chubby.ErrOverloaded), errors.Is(err, chubby.ErrUncertain):
							t.Error(err)
						default:
							refused.Add(1)
							if took > 10*time.Millisecond && !begun.Before(settled) {
								slow.Add(1)
							}
						}
					})
				}
				wg.Wait()
				t.Logf("%d writes at the peak; of %d calls %d done in time, %d refused, %d given up; up to %d waited",
					peak.Load(), calls, done.Load(), refused.Load(), late.Load(), most.Load())
				if done.Load() < peak.Load()*8/10 {
					t.Errorf("%d writes done, and %d at the peak", done.Load(), peak.Load())
				}
				if slow.Load() > 0 {
					t.Errorf("%d calls were refused after more than 10 ms", slow.Load())
				}
				if most.Load() > 6000 && !c.dialled {
					t.Errorf("%d calls waited", most.Load())
				}
				for _, l := range locks {
					if l.GoneReason() != nil {
						t.Errorf("a lock was lost: %v", l.GoneReason())
					}
				}
			})
		})
	}
}

// Who has his answer has given up his place: one call after the other is never too much, on the
// cell leader and elsewhere.
func TestOneAfterTheOther(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		for i, n := range cell.Nodes() {
			for k := range 300 {
				if _, err := n.Set(t.Context(), fmt.Sprint("/", i), nil); err != nil {
					t.Fatalf("call %d of %s: %v", k, n.Status().ID, err)
				}
			}
		}
	}, func(o *chubby.Options) { o.Limits.PendingCommands = 1 })
}
