package mirrors

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Most saves are one call of the store, which takes 5 ms. Callers that write again soon share one save.
func TestCallersShareOneSave(t *testing.T) {
	for _, tt := range []struct{ callers, writes, callsPerHundred int }{{1, 200, 120}, {16, 20, 12}} {
		inBubble(t, tt.callers, func(t *testing.T) {
			link := newMeter()
			h := startHolding(t, 1, using(link))
			link.take()
			took := make([]time.Duration, tt.callers*tt.writes)
			each(tt.callers, func(caller int) {
				for i := range tt.writes {
					time.Sleep(rand.N(time.Millisecond))
					began := time.Now()
					if _, err := h.Node(0).Set(h.within(time.Second), fmt.Sprint("/keys/", caller), noise(50)); err != nil {
						t.Error(err)
					}
					took[caller*tt.writes+i] = time.Since(began)
				}
			})
			slices.Sort(took)
			u, median := link.take(), took[len(took)/2]
			if calls := (u.reads + u.writes) * 100 / len(took); calls > tt.callsPerHundred || median > 7*time.Millisecond {
				t.Errorf("100 writes take %d calls, with a median of %v; want at most %d, and 7 ms", calls, median, tt.callsPerHundred)
			}
		})
	}
}

// With SyncEverySecond no write waits for the store, which gets one save a second. So do the values of a leader.
func TestWritesThatDoNotWaitAreSavedEachSecond(t *testing.T) {
	for _, policy := range []chubby.SyncPolicy{chubby.SyncAlways, chubby.SyncEverySecond} {
		inBubble(t, policy, func(t *testing.T) {
			h := startHolding(t, 1, func(o *chubby.Options) { o.Sync = policy })
			n, ctx := h.Node(0), h.within(time.Minute)
			l, err := n.Campaign(ctx, "/job", nil)
			h.check(err)
			h.store.TakeTraffic()
			began := time.Now()
			for i := range 100 {
				if value := fmt.Append(nil, i); policy == chubby.SyncAlways {
					h.check(l.Publish(ctx, value))
				} else {
					h.check(errorOf(n.Set(ctx, "/job", value)))
				}
				time.Sleep(50 * time.Millisecond)
			}
			if saves := h.store.TakeTraffic()["changes"].Writes; saves > 6 || time.Since(began) > 5100*time.Millisecond {
				t.Errorf("5 s of writes have taken %v and %d saves", time.Since(began), saves)
			}
			time.Sleep(1100 * time.Millisecond)
			h.crashAndRestart()
			h.wantValue("/job", "99")
		})
	}
}

// The first write under a new saver does not wait for a download of all pieces, however that saver has come to lead.
func TestFirstWriteOfNewSaverNeedsNoDownload(t *testing.T) {
	killVoters := func(h holding) {
		h.check(errorOf(h.Leader().Lock(h.within(time.Second), "/k"))) // The survivor is ahead of the mirror.
		time.Sleep(100 * time.Millisecond)
		survivor := h.Index(h.someFollower())
		h.cutStore(true)
		h.eachRunning(func(i int) {
			if i != survivor {
				h.Crash(i)
			}
		})
		time.Sleep(15 * time.Second)
	}
	for name, tt := range map[string]struct {
		size int
		end  func(holding)
	}{
		"a crash of all":      {1, holding.crashAndRestart},
		"a survivor of two":   {2, killVoters},
		"a survivor of three": {3, killVoters},
		"a successor at once": {1, func(h holding) { h.addFromSnapshot(); h.Stop(0) }},
	} {
		if tt.size == 3 && !slow.Enabled() {
			continue
		}
		inBubble(t, name, func(t *testing.T) {
			link := newMeter()
			h := holding{startWithoutJoin(t, new(memmirror.Store), tt.size, using(link), withTinyPieces).fill()}
			var txn chubby.Txn
			var value []byte
			for i := range 250 {
				value = noise(tinyPiece / 5)
				txn.Then = append(txn.Then, chubby.OpSet(fmt.Sprint("/tenant/", i), value))
			}
			h.check(errorOf(h.Leader().Txn(h.within(time.Minute), txn)))
			time.Sleep(10 * time.Second)
			h.check(errorOf(h.Leader().Lock(h.within(time.Second), "/lock")))
			link.edit(func() { link.bytesPerSecond = 4 * tinyPiece }) // A download takes over 12 s.
			tt.end(h)
			h.check(h.Nodes()[0].WaitReady(h.within(2 * time.Minute)))
			h.check(errorOf(h.Nodes()[0].Set(h.within(4*time.Second), "/k", []byte("2"))))
			link.edit(func() { link.bytesPerSecond = 0 })
			h.crashAndRestart()
			h.wantValue("/k", "2")
			h.wantValue("/tenant/249", string(value))
		})
	}
}

// A store that takes one write a second for each value fails no write.
func TestStoreThatLimitsItsRateFailsNoWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		var savedAt time.Time
		h.links[0].OnSwap(func(name string, _ int, write func() error) error {
			if name == "changes" {
				if time.Since(savedAt) < time.Second {
					return fmt.Errorf("too many requests")
				}
				savedAt = time.Now()
			}
			return write()
		})
		each(100, func(i int) {
			time.Sleep(time.Duration(i) * 100 * time.Millisecond)
			if _, err := h.Node(0).Set(h.within(4*time.Second), fmt.Sprint("/keys/", i), make([]byte, 1024)); err != nil {
				t.Error(err)
			}
		})
	})
}
