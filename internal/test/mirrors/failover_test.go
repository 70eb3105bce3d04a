package mirrors

import (
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A failover that no call notices may bring back any earlier state of the store just before a swap. Each swap of the
// copy or a piece leaves a whole copy in each such state in which it would succeed. Without a failover, all is whole.
func TestFailoverBeforeAnySwapLeavesCopyWhole(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		c := startTiny(t, 1, lagging)
		past, copies := []memmirror.Values{c.link.Store.Values()}, map[string]bool{}
		c.link.OnSwap(func(name string, _ int, write func() error) error {
			if name == "head" {
				return write()
			}
			old, err := c.link.Store.Values()[name], write()
			now, tried := c.link.Store.Values(), map[string]bool{}
			for _, then := range past {
				if name == "changes" || then[name] != old || tried[then["copy"]] {
					continue
				}
				tried[then["copy"]] = true // The oldest state with each copy is the worst.
				if err := checkLoads(withValue(then, name, now[name]), "head", "changes"); err != nil {
					t.Errorf("after a failover, a write of %s breaks the copy: %v", name, err)
				}
			}
			if err := checkLoads(now); err != nil {
				t.Errorf("after a write of %s: %v", name, err)
			}
			past, copies[now["copy"]] = append(past, now), true
			return err
		})
		random := rand.New(rand.NewPCG(1, 2))
		for range 80 {
			c.write(random.Perm(40)[:1+random.IntN(8)]...)
			time.Sleep(time.Second)
		}
		time.Sleep(5 * time.Second)
		if c.wantAllAfter(c.Crash); len(copies) < 3 {
			t.Errorf("got %d copies, want those of several laps", len(copies))
		}
	})
}

// failOver sets the store back by one write, just before the first write of the changes that follows a write of
// another value with this prefix. Then it calls proceed in place of that write of the changes.
func (c *tenants) failOver(prefix string, proceed func(write func() error) error) (hasHappened *atomic.Bool) {
	hasHappened = new(atomic.Bool)
	var lost, old string
	c.link.OnSwap(func(name string, _ int, write func() error) error {
		switch {
		case name == "head" || hasHappened.Load():
		case name == "changes" && lost != "":
			c.link.Store.Edit(func(v memmirror.Values) {
				if v[lost] = old; old == "" {
					delete(v, lost)
				}
			})
			hasHappened.Store(true)
			return proceed(write)
		case strings.HasPrefix(name, prefix):
			lost, old = name, c.link.Store.Values()[name]
		}
		return write()
	})
	return hasHappened
}

// The store loses a new piece, or a new copy, and no call fails. The cell saves those keys again within seconds.
func TestUnnoticedFailoverIsRepaired(t *testing.T) {
	withOneCopy := func(o *chubby.Options) { o.Hooks.PieceBytes = 0 }
	for name, opts := range map[string][]func(*chubby.Options){"part": nil, "copy": nil, "copy of a small cell": {withOneCopy}} {
		inBubble(t, name, func(t *testing.T) {
			lost, _, _ := strings.Cut(name, " ")
			c := startTiny(t, 1, append(opts, lagging)...) // Otherwise each write has a save of its own, which would notice.
			hasHappened := c.failOver(lost, func(write func() error) error { return write() })
			for i := 0; !hasHappened.Load(); i++ {
				if c.fill(i%4*10, i%4*10+10); i > 100 {
					t.Fatalf("no %s was written", lost)
				}
				time.Sleep(1100 * time.Millisecond)
			}
			time.Sleep(5 * time.Second)
			c.wantAllAfter(c.Crash)
		})
	}
}

// The store loses a new piece, and a call fails. No save lists that piece, so a crash at any moment leaves a whole state.
func TestPieceIsReadAgainAfterError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startTiny(t, 1)
		hasHappened := c.failOver("part", func(func() error) error {
			c.wantWholeAfterEachWrite()
			return errors.New("connection reset")
		})
		c.fill(0, 3)
		if time.Sleep(10 * time.Second); !hasHappened.Load() {
			t.Fatal("no piece was written")
		}
		c.wantAllAfter(c.Crash)
	})
}

func (c *tenants) wantWholeAfterEachWrite() {
	c.link.OnSwap(func(name string, _ int, write func() error) error {
		err := write()
		if err := checkLoads(c.link.Store.Values(), "head"); err != nil {
			c.t.Errorf("after a write of %s: %v", name, err)
		}
		return err
	})
}

// The changes of a Raft leader arrive after its crash, when the next leader has written a piece. Their own piece is still there.
func TestLateChangesFindTheirPiece(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		c := startTiny(t, 3)
		deliver := holdWrites(t, c.link.Link, "changes")
		c.fill(0, 3)
		time.Sleep(3 * time.Second)
		leader := c.Index(c.Leader())
		c.Crash(leader)
		c.Restart(leader)
		time.Sleep(15 * time.Second)
		deliver()
		if err := checkLoads(c.link.Store.Values()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		c.wantAllAfter(c.Crash)
	})
}

// The changes of a large cell are damaged. The advice starts the cell with all keys, as they were at one moment.
func TestCopyAloneIsOlderState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startTiny(t, 1)
		rounds := map[string]int{} // by value
		for round := 1; round <= 24; round++ {
			c.fill(round%4*10, round%4*10+10)
			for _, value := range c.values {
				if _, ok := rounds[string(value)]; !ok {
					rounds[string(value)] = round
				}
			}
			time.Sleep(1100 * time.Millisecond)
		}
		c.Crash(0)
		c.link.Store.Edit(func(v memmirror.Values) { v["changes"] = "damaged" })
		c.Restart(0)
		c.wantWait("older keys", "head and changes")
		c.Crash(0)
		c.link.Store.Edit(func(v memmirror.Values) { delete(v, "head"); delete(v, "changes") })
		c.Restart(0)
		oldest, newest := 24, 0
		for path := range c.values {
			e, err := c.Node(0).Get(c.within(time.Minute), path)
			if err != nil {
				t.Fatal(err)
			}
			c.values[path], oldest, newest = e.Data, min(oldest, rounds[string(e.Data)]), max(newest, rounds[string(e.Data)])
		}
		if oldest < 2 || newest-oldest != 3 {
			t.Errorf("got the values of the rounds %d to %d, want those of four rounds in a row", oldest, newest)
		}
		c.write(0)
		c.wantAllAfter(c.Stop)
	})
}
