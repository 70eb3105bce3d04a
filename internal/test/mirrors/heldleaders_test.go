package mirrors

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// The tests in this file show that leadership never depends on an unsaved write.

// A write at, above, below or beside an election waits for the store. Leaders follow each other, and all learn of it.
func TestElectionsPassUnsavedWrite(t *testing.T) {
	const election = "/orders/leader"
	for i, path := range []string{election, election + "/cursor", "/orders", "/orders/cursor", "/acl/team"} {
		if i > 0 && !slow.Enabled() {
			break
		}
		inBubble(t, path, func(t *testing.T) {
			h := startHolding(t, 3)
			parent, err := h.Node(0).Campaign(h.within(time.Second), "/orders", nil) // Only an election's key can have children.
			h.check(err)
			h.check(parent.Resign(h.within(time.Second)))
			h.check(errorOf(h.Node(0).SetACL(h.within(time.Second), "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"})))
			if path == "/acl/team" {
				h.setPath("/acl/all", []byte("*"))
			}
			var terms [3]atomic.Pointer[chubby.Leadership]
			var stops [3]func()
			var handlers [3]*chubbyhttp.LeaderHandler
			for i := range 3 {
				handlers[i] = chubbyhttp.ToLeader(h.Node(i).Client, election, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) }))
				handlers[i].Transport = h.Transport(i)
				server, listener := &http.Server{Handler: handlers[i]}, h.Listen(i, 80)
				go server.Serve(listener)
				defer server.Close()
				stops[i] = h.spawn(func(ctx context.Context) {
					_ = h.Node(i).RunLeader(ctx, election, []byte("http://"+listener.Addr().String()), func(ctx context.Context, l *chubby.Leadership) error {
						terms[i].Store(l)
						return handlers[i].Lead(ctx, l)
					}, chubby.Priority(3-i))
				})
				time.Sleep(time.Second)
			}
			clients := []*chubby.Client{h.Node(2).Client, h.Dial()}
			var observed [2]atomic.Uint64
			for i, c := range clients {
				h.spawn(func(ctx context.Context) {
					for info := range c.ObserveLeader(ctx, election) {
						observed[i].Store(info.Generation)
					}
				})
			}
			time.Sleep(7 * time.Second)
			wantLeader := func(step string, want int) {
				time.Sleep(400 * time.Millisecond)
				l := terms[want].Load()
				if l == nil || l.Context().Err() != nil {
					t.Fatalf("%s: n%d does not lead", step, want)
				}
				for i, c := range clients {
					if observed[i].Load() != l.Sequencer().Generation {
						t.Errorf("%s: observer %d does not know the leader", step, i)
					}
					h.wantQuick(step, 50*time.Millisecond, func(ctx context.Context) error { return errorOf(c.Leader(ctx, election)) })
				}
				w := httptest.NewRecorder()
				handlers[0].ServeHTTP(w, httptest.NewRequestWithContext(h.within(100*time.Millisecond), "GET", "/", nil))
				if w.Body.String() != fmt.Sprint(want) {
					t.Errorf("%s: ToLeader responds with %d %.60q", step, w.Code, w.Body)
				}
			}
			wantLeader("before", 0)
			h.cutStore(true)
			h.setUnsaved(h.Node(0).Client, path, "2")
			stops[0]()
			wantLeader("failover", 1)
			h.wantQuick("Switchover", 3*time.Second, func(ctx context.Context) error { return clients[1].Switchover(ctx, election, "n2") })
			wantLeader("switchover", 2)
			h.wantQuick("recipes", 200*time.Millisecond, func(ctx context.Context) error {
				g, _ := recipes.NewGroup(clients[1], "/orders/workers")
				s, _ := recipes.NewSemaphore(clients[1], "/orders/permits", 2)
				return errors.Join(
					terms[2].Load().Publish(ctx, []byte("x")),
					g.RunMember(ctx, "a", nil, func(ctx context.Context, _ *recipes.Membership) error { return errorOf(g.Members(ctx)) }),
					s.WithPermit(ctx, func(context.Context, *recipes.Permit) error { return nil }),
				)
			})
		})
	}
}

// An election without values keeps its job's progress in its own key. The next leader is known, but that progress is not.
func TestLeaderWithoutValuePassesUnsavedProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		clients := []*chubby.Client{h.Node(0).Client, h.Dial()}
		l, err := clients[0].Campaign(h.within(time.Second), "/k", nil)
		h.check(err)
		h.blockSaves()
		h.setUnsaved(clients[0], "/k", "2")
		if info, err := clients[1].Leader(h.within(time.Second), "/k"); err == nil {
			t.Errorf("Leader shows the unsaved value %q", info.Value)
		}
		h.wantQuick("calls that show no key", time.Second, func(ctx context.Context) error {
			_, _, err := clients[1].Candidates(ctx, "/k")
			return errors.Join(err, errorOf(clients[1].Epoch(ctx)), errorOf(clients[1].ACLInfo(ctx, "/")))
		})
		h.check(l.Resign(h.within(time.Second)))
		hasLed := false
		err = clients[1].RunLeader(h.within(10*time.Second), "/k", nil, func(context.Context, *chubby.Leadership) error {
			hasLed = true
			return nil
		}, chubby.Priority(1))
		if !hasLed {
			t.Errorf("a candidate with a priority has not led: %v", err)
		}
		for _, c := range clients {
			if _, err := c.Leader(h.within(time.Second), "/k"); !errors.Is(err, chubby.ErrNotElected) {
				t.Errorf("got %v, want ErrNotElected", err)
			}
		}
		l, err = clients[1].Campaign(h.within(time.Second), "/k", nil)
		h.check(err)
		for _, c := range clients {
			check := func(info chubby.LeaderInfo, err error) {
				if err != nil || info.Sequencer != l.Sequencer() || len(info.Value) > 0 {
					t.Errorf("got %+v, %v; want the new leader without a value", info, err)
				}
			}
			check(c.Leader(h.within(time.Second), "/k"))
			for info, err := range c.ObserveLeader(h.within(time.Second), "/k") {
				check(info, err)
				break
			}
			if looks["Observe"](h.within(time.Second), c) {
				t.Error("Observe shows the unsaved write")
			}
		}
		h.check(l.Publish(h.within(time.Second), []byte("address")))
		h.check(errorOf(clients[0].Leader(h.within(time.Second), "/k")))
		if e, err := clients[0].FastGet(h.within(time.Second), "/k"); string(e.Data) != "address" {
			t.Errorf("FastGet returned %q, %v; want the published value", e.Data, err)
		}
	})
}

// A write waits for the store, while its Client sends more commands than a session's window has. The write then succeeds.
func TestLocksPassWaitingWrite(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		for _, c := range []*chubby.Client{h.Node(0).Client, h.Dial()} {
			h.blockSaves()
			written := make(chan error, 1)
			go func() { written <- errorOf(c.Set(h.within(time.Minute), "/k", nil)) }()
			time.Sleep(10 * time.Millisecond)
			for range 600 {
				h.check(c.WithLock(h.within(time.Second), "/lock", func(context.Context, *chubby.Lock) error { return nil }))
			}
			h.allowSaves()
			h.check(<-written)
		}
	})
}

// A remote client loses its connection while its write waits. The result stays certain, unless the write's number has given way.
func TestWaitingWriteOutlastsConnection(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for locks, want := range map[int]error{10: nil, 600: chubby.ErrUncertain} {
		inBubble(t, locks, func(t *testing.T) {
			h := startHolding(t, 1)
			c, written := h.Dial(), make(chan error, 1)
			h.blockSaves()
			go func() { written <- errorOf(c.Add(h.within(time.Minute), "/k", 1, 9)) }()
			time.Sleep(time.Second)
			for range locks {
				h.check(c.WithLock(h.within(time.Second), "/lock", func(context.Context, *chubby.Lock) error { return nil }))
			}
			h.CutClients(0)
			time.Sleep(6 * time.Second)
			h.Heal()
			h.allowSaves()
			if err := <-written; !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			h.wantValue("/k", "2")
		})
	}
}

// Many writes wait for the store. Their member does not refuse locks, does not look stalled, and closes in time.
func TestWaitingWritesAreNoOverload(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		n := h.Node(0)
		h.blockSaves()
		for range 30 {
			for range 200 {
				h.spawn(func(ctx context.Context) { _, _ = n.Set(ctx, "/k", nil) })
			}
			time.Sleep(time.Second)
			h.check(n.WithLock(h.within(time.Second), "/lock", func(context.Context, *chubby.Lock) error { return nil }))
			if s := n.Status(); s.Stalled || !s.Ready {
				t.Fatalf("got Stalled %v and Ready %v", s.Stalled, s.Ready)
			}
		}
		began := time.Now()
		if h.Stop(0); time.Since(began) > 28*time.Second {
			t.Errorf("Close took %v", time.Since(began))
		}
	})
}

// A tenant's settings are unsaved. The other tenants move when their replica stops, also to one that joins by a snapshot.
func TestShardsPassUnsavedWrite(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 3)
		for _, name := range "abcdef" {
			h.setPath("/tenants/"+string(name), nil)
		}
		run := func(n *chubby.Node) (served *atomic.Int64, stop func()) {
			shards, err := recipes.NewShardsOfDir(n.Client, "/shards", "/tenants")
			h.check(err)
			defer time.Sleep(5 * time.Second)
			served = new(atomic.Int64)
			return served, h.spawn(func(ctx context.Context) {
				_ = shards.Run(ctx, recipes.Instance{ID: n.Status().ID}, func(ctx context.Context, part string, _ chubby.Sequencer) error {
					if part != "a" {
						served.Add(1)
						defer served.Add(-1)
					}
					<-ctx.Done()
					return nil
				})
			})
		}
		wantServed := func(served *atomic.Int64, want int64) {
			t.Helper()
			if time.Sleep(6 * time.Second); served.Load() != want {
				t.Errorf("the last replica serves %d tenants, want %d", served.Load(), want)
			}
		}
		_, stopFirst := run(h.Node(0))
		second, stopSecond := run(h.Node(1))
		h.blockSaves()
		h.setUnsaved(h.Node(0).Client, "/tenants/a", "2")
		h.setUnsaved(h.Node(0).Client, "/tenants/g", "2")
		stopFirst()
		wantServed(second, 5)
		third, _ := run(h.addFromSnapshot())
		stopSecond()
		wantServed(third, 5)
		h.allowSaves()
		wantServed(third, 6)
	})
}
