package celltest

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A call that ends with its ctx while it waits for something else than a majority does not say that there is none: here for a
// member that does not keep up, and for a client that is cut off and caches what is written.
func TestHealthyCellHasQuorum(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Leader()
		learner := cell.Node(cell.Add(func(o *chubby.Options) { o.Nonvoter = true }))
		if err := learner.WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		wantOwn := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, chubby.ErrNoQuorum) || errors.Is(err, chubby.ErrNoLeader) {
				t.Errorf("%s: %v, want the error of ctx alone", what, err)
			}
		}
		cell.StallDisk(3)
		wantOwn("AddVoter", lead.AddVoter(within(t, 1500*time.Millisecond), "n3", "n3:1"))
		cell.Resume(3)

		c := caching(cell)
		mustSet(t, lead, "/hot", "old")
		cached(t, c, "/hot")
		for i := range 3 {
			cell.CutClients(i)
		}
		_, err := lead.Set(within(t, 1200*time.Millisecond), "/hot", nil)
		wantOwn("Set", err)
	})
}

// A dialled client is told the same, without a question after its ctx has ended: another one, which caches what is written, is not
// heard any more. When there is no majority, it still hears of that.
func TestHealthyCellHasQuorumForClients(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		var mute atomic.Bool
		silent := cell.DialWith(func(o *chubby.DialOptions) {
			o.CacheBytes = 1 << 20
			o.Network = muteNetwork{o.Network, &mute}
		})
		c := cell.Dial()
		mustSet(t, cell.Leader(), "/hot", "old")
		for _, d := range []time.Duration{900 * time.Millisecond, 1200 * time.Millisecond} {
			cached(t, silent, "/hot")
			mute.Store(true)
			_, err := c.Set(within(t, d), "/hot", nil)
			if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, chubby.ErrNoQuorum) || errors.Is(err, chubby.ErrNoLeader) {
				t.Errorf("Set within %v: %v, want the error of ctx", d, err)
			}
			mute.Store(false)
			time.Sleep(time.Minute) // its streams break, and it comes back
		}
		for _, d := range []time.Duration{200 * time.Millisecond, 900 * time.Millisecond, 5 * time.Second} {
			if _, err := c.Set(within(t, time.Minute), "/x", nil); err != nil {
				t.Fatal(err)
			}
			cell.Partition([]int{0}, []int{1}, []int{2})
			_, err := c.Set(within(t, d), "/x", nil)
			if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, chubby.ErrNoQuorum) && !errors.Is(err, chubby.ErrNoLeader) {
				t.Errorf("Set within %v without a majority: %v", d, err)
			}
			cell.Heal()
		}
	})
}

// Who has less time than the lines take hears that, and not that the cell has lost its majority: people are woken for that.
func TestShortDeadlineBlamesNobody(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Leader()
		c, fresh := cell.Dial(), cell.Dial()
		if _, err := c.Set(t.Context(), "/a", nil); err != nil {
			t.Fatal(err)
		}
		cell.Delay(20*time.Millisecond, 20*time.Millisecond)
		time.Sleep(10 * time.Second)
		for name, c := range map[string]*chubby.Client{
			"dialled": c, "without a session": fresh, "leader": lead.Client, "follower": cell.Node((cell.Index(lead) + 1) % 3).Client,
		} {
			for call, f := range map[string]func(context.Context) error{
				"Get":     func(ctx context.Context) error { _, err := c.Get(ctx, "/a"); return err },
				"Set":     func(ctx context.Context) error { _, err := c.Set(ctx, "/a", nil); return err },
				"TryLock": func(ctx context.Context) error { _, err := c.TryLock(ctx, "/l"); return err },
			} {
				if err := f(within(t, 10*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, chubby.ErrNoQuorum) || errors.Is(err, chubby.ErrNoLeader) {
					t.Errorf("%s, %s: %v, want the error of ctx alone", name, call, err)
				}
			}
		}
	})
}

// A call for a lock that ends with its ctx while the cell is away says so, whether it was about to ask or waits for its turn.
func TestLockSaysThatTheCellIsAway(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Leader()
		mustLock(t, lead, "/held")
		clients := map[string]*chubby.Client{"dialled": cell.Dial(), "member": cell.Node((cell.Index(lead) + 1) % 3).Client}
		type outcome struct {
			what string
			err  error
		}
		outcomes := make(chan outcome)
		calls := 0
		ask := func(what string, f func() error) {
			calls++
			go func() { outcomes <- outcome{what, f()} }()
		}
		for name, c := range clients {
			if _, err := c.Set(t.Context(), "/a", nil); err != nil { // it has a session
				t.Fatal(err)
			}
			ask(name+": Lock that waits", func() error { _, err := c.Lock(within(t, 20*time.Second), "/held"); return err })
		}
		time.Sleep(time.Second)
		cell.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(time.Second)
		for name, c := range clients {
			ask(name+": Lock", func() error { _, err := c.Lock(within(t, 5*time.Second), "/free"); return err })
			ask(name+": TryLock", func() error { _, err := c.TryLock(within(t, 5*time.Second), "/free"); return err })
		}
		for range calls {
			o := <-outcomes
			if !errors.Is(o.err, context.DeadlineExceeded) || !errors.Is(o.err, chubby.ErrNoQuorum) && !errors.Is(o.err, chubby.ErrNoLeader) || errors.Is(o.err, chubby.ErrUncertain) {
				t.Errorf("%s: %v, want what the cell lacks, and the error of ctx", o.what, o.err)
			}
		}
		cell.Heal()
	})
}

// muteNetwork loses what is written to the streams that it dials, while mute is set.
type muteNetwork struct {
	chubby.Network
	mute *atomic.Bool
}

func (n muteNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return muteConn{c, n.mute}, nil
}

type muteConn struct {
	net.Conn
	mute *atomic.Bool
}

func (c muteConn) Write(b []byte) (int, error) {
	if c.mute.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}
