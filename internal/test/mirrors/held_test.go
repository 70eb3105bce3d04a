package mirrors

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// All replicas crash at the moment when a write is confirmed, and the next cell has it.
func TestConfirmedWriteSurvivesCrashOfAll(t *testing.T) {
	for i, tt := range []struct{ size, expect int }{{1, 0}, {3, 0}, {2, 0}, {1, 1}, {3, 3}} {
		if i > 1 && !slow.Enabled() {
			break
		}
		inBubble(t, tt, func(t *testing.T) {
			h := startHolding(t, tt.size, expecting(tt.expect))
			remote, ctx := h.Dial(), h.within(time.Minute)
			h.check(errorOf(h.Leader().Set(ctx, "/gone", []byte("1"))))
			h.check(errorOf(remote.Set(ctx, "/count", []byte("0"))))
			h.check(errorOf(remote.Add(ctx, "/count", 7, 100)))
			h.check(errorOf(h.someFollower().Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpDelete("/gone"), chubby.OpSet("/k", []byte("2"))}})))
			h.crashAndRestart()
			for path, value := range map[string]string{"/gone": "", "/count": "7", "/k": "2"} {
				h.wantValue(path, value)
			}
			isKept, warns := h.Node(0).Status().Bootstrap.KeptConfirmed, strings.Contains(h.log.takeLosses(), "may be missing")
			if isKept != (tt.expect == 0) || warns == isKept {
				t.Errorf("KeptConfirmed is %v, and the log warns of missing writes: %v", isKept, warns)
			}
		})
	}
}

// The first save of a mirror has the cell's line, so a cell that continues from it is no stranger to the first one.
func TestFirstSaveHasLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startWithoutJoin(t, new(memmirror.Store), 1)
		m.set("1")
		if saved := m.store.Values()["copy"]; !strings.Contains(saved, `"Line":"`) || strings.Contains(saved, `"Line":""`) {
			t.Errorf("the copy begins with %.200q, want a label with a line", saved)
		}
	})
}

func isSecond(e chubby.Entry, _ error) bool { return string(e.Data) == "2" }

// looks are the ways to learn that /k has the value "2", and that /dir/new exists.
var looks = map[string]func(context.Context, *chubby.Client) bool{
	"Get": func(ctx context.Context, c *chubby.Client) bool {
		for range 2 { // The second read starts a member's cache, and the third one fills it.
			soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
			shows := isSecond(c.Get(soon, "/k"))
			if cancel(); shows {
				return true
			}
		}
		return isSecond(c.Get(ctx, "/k"))
	},
	"FastGet": func(ctx context.Context, c *chubby.Client) bool { return isSecond(c.FastGet(ctx, "/k")) },
	"List": func(ctx context.Context, c *chubby.Client) bool {
		list, _ := c.List(ctx, "/dir")
		return len(list) > 0
	},
	"Stat of the parent": func(ctx context.Context, c *chubby.Client) bool {
		s, _ := c.Stat(ctx, "/dir")
		return s.Children > 0
	},
	"GetTree": func(ctx context.Context, c *chubby.Client) bool {
		tree, _ := c.GetTree(ctx, "/")
		e, _ := tree.Get("/k")
		return isSecond(e, nil)
	},
	"Observe": func(ctx context.Context, c *chubby.Client) bool {
		for e, err := range c.Observe(ctx, "/k") {
			return isSecond(e, err)
		}
		return false
	},
	"a failed condition": func(ctx context.Context, c *chubby.Client) bool {
		r, err := c.Txn(ctx, chubby.Txn{If: []chubby.Cond{chubby.At("/k", chubby.IfValue([]byte("1")))}})
		return err == nil && !r.Succeeded
	},
	"a failed Delete": func(ctx context.Context, c *chubby.Client) bool {
		return errors.Is(c.Delete(ctx, "/dir"), chubby.ErrNotEmpty)
	},
}

// While the store refuses a write, no call confirms or shows it, on any member or client. Afterwards each call does.
func TestNobodyLearnsOfUnsavedWrite(t *testing.T) {
	for _, cache := range []int64{0, 1 << 20} {
		inBubble(t, fmt.Sprint("cache=", cache), func(t *testing.T) {
			h := startHolding(t, 3, func(o *chubby.Options) { o.CacheBytes = cache })
			h.check(errorOf(h.Leader().Create(h.within(time.Second), "/dir", nil, chubby.CreateOptions{Dir: true})))
			clients := map[string]*chubby.Client{
				"the Raft leader": h.Leader().Client, "a follower": h.someFollower().Client,
				"a remote client": h.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = cache }),
			}
			var events atomic.Int64
			for _, c := range clients {
				h.spawn(func(ctx context.Context) {
					for e := range c.Watch(ctx, "/k", chubby.WatchOptions{}) {
						if isSecond(e.Entry, nil) {
							events.Add(1)
						}
					}
				})
			}
			time.Sleep(time.Second)
			h.blockSaves()
			h.setUnsaved(clients["a follower"], "/k", "2")
			h.setUnsaved(clients["a remote client"], "/dir/new", "2")
			for wantEvents, isSaved := int64(0), false; wantEvents <= 3; wantEvents, isSaved = wantEvents+3, true {
				var wg sync.WaitGroup
				for who, c := range clients {
					for name, look := range looks {
						wg.Go(func() {
							if got := look(h.within(5*time.Second), c); got != isSaved {
								t.Errorf("%s of %s shows the write: got %v, want %v", name, who, got, isSaved)
							}
						})
					}
				}
				if wg.Wait(); events.Load() != wantEvents {
					t.Errorf("got %d events, want %d", events.Load(), wantEvents)
				}
				h.allowSaves()
				time.Sleep(3 * time.Second)
			}
		})
	}
}

// A key whose deletion or end of TTL was seen does not return in the next cell.
func TestSeenDeletionIsSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		n, ctx := h.Node(0), h.within(time.Minute)
		h.check(errorOf(n.Create(ctx, "/timed", []byte("1"), chubby.CreateOptions{TTL: 3 * time.Second})))
		h.blockSaves()
		if err := n.Delete(h.within(4*time.Second), "/k"); !errors.Is(err, chubby.ErrUncertain) {
			t.Errorf("Delete returned %v, want ErrUncertain", err)
		}
		if _, err := n.Get(h.within(time.Second), "/timed"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Get returned %v, want it to wait for the save", err)
		}
		h.allowSaves()
		h.wantValue("/timed", "")
		h.crashAndRestart()
		h.wantValue("/timed", "")
		h.wantValue("/k", "")
	})
}

// A replica that joins by a snapshot hides the unsaved write in it, and serves all other keys and groups at once.
func TestReplicaFromSnapshotHoldsOnlyUnsavedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 3)
		h.setPath("/saved", nil)
		h.blockSaves()
		h.setUnsaved(h.Leader().Client, "/k", "2")
		n := h.addFromSnapshot()
		for _, name := range []string{"Get", "FastGet", "GetTree"} {
			if looks[name](h.within(time.Second), n.Client) {
				t.Errorf("%s shows the unsaved write", name)
			}
		}
		h.wantQuick("a saved key and a group", 100*time.Millisecond, func(ctx context.Context) error {
			g, _ := recipes.NewGroup(n.Client, "/group")
			return errors.Join(errorOf(n.FastGet(ctx, "/saved")),
				g.RunMember(ctx, "a", nil, func(ctx context.Context, _ *recipes.Membership) error { return errorOf(g.Members(ctx)) }))
		})
		if h.allowSaves(); !looks["Get"](h.within(5*time.Second), n.Client) {
			t.Error("Get does not show the saved write")
		}
	})
}

// A replica has got an unsaved write in a snapshot of a later revision, and then leads. It does not release that write.
func TestRaftLeaderFromSnapshotReleasesNothingUnsaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 3)
		leader, i := h.Leader(), h.Index(h.someFollower())
		h.blockSaves()
		h.setUnsaved(leader.Client, "/k", "2")
		h.check(errorOf(leader.Lock(h.within(time.Second), "/lock")))
		h.check(leader.Snapshot(h.within(time.Second)))
		h.Restart(i)
		h.check(h.Node(i).WaitReady(h.within(time.Minute)))
		h.check(leader.TransferLeadership(h.within(10*time.Second), h.Node(i).Status().ID))
		if looks["Get"](h.within(5*time.Second), leader.Client) {
			t.Error("the former Raft leader shows the unsaved write")
		}
	})
}

// More changes wait than a member can list. Nobody sees them, the leader stays known, and afterwards all are there.
func TestFloodOfUnsavedWritesStaysHidden(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		n, value := h.Node(0), make([]byte, 256<<10)
		h.check(errorOf(n.Campaign(h.within(time.Second), "/leader", []byte("v"))))
		h.blockSaves()
		h.setUnsaved(n.Client, "/k", "2")
		for range 70 {
			h.setUnsaved(n.Client, "/flood", string(value))
		}
		h.check(errorOf(n.Leader(h.within(time.Second), "/leader")))
		if looks["Get"](h.within(time.Second), n.Client) || looks["FastGet"](h.within(time.Second), n.Client) {
			t.Error("the replica shows an unsaved write")
		}
		h.allowSaves()
		h.wantValue("/k", "2")
		h.crashAndRestart()
		h.wantValue("/flood", string(value))
	})
}

// A follower that is cut off with a held write serves the previous value at once, with an Age that covers the write.
func TestFastGetOfHeldKeyNeedsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 3)
		i := h.Index(h.someFollower())
		h.blockSaves()
		h.setUnsaved(h.Leader().Client, "/k", "2")
		time.Sleep(3 * time.Second)
		h.Partition([]int{i}, []int{(i + 1) % 3, (i + 2) % 3})
		if e, err := h.Node(i).FastGet(h.within(time.Millisecond), "/k"); err != nil || string(e.Data) != "1" || e.Age < 3*time.Second {
			t.Errorf("got %q of age %v, %v", e.Data, e.Age, err)
		}
	})
}

// A follower applies a confirmed write together with the next grant. That holder finds the write, also with FastGet.
func TestFastGetUnderLockFindsLastHoldersWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 3)
		h.Delay(0, 20*time.Millisecond)
		leader, follower := h.Leader(), h.someFollower()
		for round := range 8 {
			l, err := leader.Lock(h.within(5*time.Second), "/lock")
			h.check(err)
			value, done := fmt.Sprint("round ", round), make(chan error)
			go func() {
				done <- follower.WithLock(h.within(20*time.Second), "/lock", func(ctx context.Context, _ *chubby.Lock) error {
					if e, err := follower.FastGet(ctx, "/k"); err != nil || string(e.Data) != value {
						return fmt.Errorf("FastGet has %q, %v after the confirmed %q", e.Data, err, value)
					}
					return nil
				})
			}()
			time.Sleep(time.Second)
			h.Stall(h.Index(follower))
			h.check(errorOf(leader.Set(h.within(5*time.Second), "/k", []byte(value))))
			h.check(l.Unlock(h.within(5 * time.Second)))
			h.Resume(h.Index(follower))
			h.check(<-done)
		}
	})
}

// A program starts a watch during a save, and then reads the key with FastGet. One of them shows the new value.
func TestWatchAndFastGetMissNoValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		n := h.Node(0)
		h.links[0].Slow.Store(int64(20 * time.Millisecond))
		h.spawn(func(ctx context.Context) { _, _ = n.Set(ctx, "/k", []byte("2")) })
		time.Sleep(10 * time.Millisecond)
		events := n.Watch(h.within(time.Second), "/k", chubby.WatchOptions{})
		isSeen := isSecond(n.FastGet(h.within(time.Second), "/k"))
		for e := range events {
			isSeen = isSeen || isSecond(e.Entry, nil)
		}
		if !isSeen {
			t.Error("the program still has the old value")
		}
	})
}

// A leader's value and a barrier reach the next cell. Only the barrier's calls wait for the store.
func TestValuesOfLeadersAreSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		n, ctx := h.Node(0), h.within(3*time.Minute)
		for _, path := range []string{"/held", "/opened"} {
			b, _ := recipes.NewBarrier(n.Client, path)
			hold, err := b.Hold(ctx)
			if h.check(err); path == "/opened" {
				h.check(hold.Open(ctx))
			}
		}
		h.check(errorOf(n.Campaign(ctx, "/campaign", []byte("address"))))
		l, err := n.Campaign(ctx, "/job", nil)
		h.check(err)
		h.wantQuick("Publish", time.Millisecond, func(ctx context.Context) error { return l.Publish(ctx, []byte("step 7")) })
		time.Sleep(1100 * time.Millisecond)
		h.crashAndRestart()
		h.wantValue("/job", "step 7")
		h.wantValue("/campaign", "address")
		for path, want := range map[string]error{"/held": recipes.ErrBroken, "/opened": nil} {
			b, _ := recipes.NewBarrier(h.Node(0).Client, path)
			if err := b.Wait(ctx); !errors.Is(err, want) {
				t.Errorf("Wait at %s returned %v, want %v", path, err, want)
			}
		}
	})
}

// The store refuses a value as too large. Errors name the store, the status names the key, and deleting it helps.
func TestRefusedValueIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 1)
		n := h.Node(0)
		h.links[0].MaxBytes.Store(16 << 10)
		h.setUnsaved(n.Client, "/large", string(noise(100<<10)))
		for c, words := range map[*chubby.Client]string{n.Client: "the store takes at most", h.Dial(): "the mirror's store"} {
			if _, err := c.Set(h.within(6*time.Second), "/k", []byte("2")); !errors.Is(err, chubby.ErrUncertain) || !strings.Contains(err.Error(), words) {
				t.Errorf("got %v, want ErrUncertain with %q", err, words)
			}
		}
		h.wantRisk(`the largest unsaved key is "/large"`)
		h.check(n.Delete(h.within(time.Minute), "/large"))
		h.crashAndRestart()
		h.wantValue("/k", "2")
	})
}

// With Join, several voters wait for the store once, and report the risk until it has their writes. One voter waits on.
func TestJoinConfirmsFromQuorumWithoutStore(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	inBubble(t, "one voter", func(t *testing.T) {
		h := startHolding(t, 1, expecting(1))
		h.cutStore(true)
		if _, err := h.Node(0).Set(h.within(10*time.Second), "/k", nil); !errors.Is(err, chubby.ErrUncertain) {
			t.Errorf("got %v, want ErrUncertain", err)
		}
	})
	inBubble(t, "three voters", func(t *testing.T) {
		h := startHolding(t, 3, expecting(3))
		n, remote := h.someFollower(), h.Dial()
		h.cutStore(true)
		began := time.Now()
		if h.check(errorOf(n.Set(h.within(3*time.Second), "/k", []byte("2")))); time.Since(began) < 2*time.Second {
			t.Errorf("the first write has waited only %v", time.Since(began))
		}
		h.wantRisk("have confirmed writes that a crash of all replicas would undo")
		h.wantQuick("the second write", 100*time.Millisecond, func(ctx context.Context) error { return errorOf(remote.Set(ctx, "/k", []byte("3"))) })
		h.cutStore(false)
		time.Sleep(5 * time.Second)
		h.wantRisk("")
		h.blockSaves()
		h.setUnsaved(n.Client, "/k", "4")
	})
}

// Under a Raft leader with a relaxed Sync no write waits, and the odd member is reported. The next leader holds writes again.
func TestPromiseFollowsSyncOfRaftLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHolding(t, 3, func(o *chubby.Options) {
			if o.ID == "n2" {
				o.Sync = chubby.SyncEverySecond
			}
		})
		lead := func(i int) {
			if h.Leader() != h.Node(i) {
				h.check(h.Leader().TransferLeadership(h.within(5*time.Second), fmt.Sprint("n", i)))
			}
			time.Sleep(2 * time.Second)
		}
		lead(2)
		h.wantRisk("the Raft leader has a relaxed Sync")
		h.blockSaves()
		h.wantQuick("Set", 100*time.Millisecond, func(ctx context.Context) error { return errorOf(h.Node(1).Set(ctx, "/k", []byte("2"))) })
		lead(0)
		h.wantRisk("this replica has a relaxed Sync")
		h.setUnsaved(h.Node(1).Client, "/k", "3")
	})
}

// Only a follower reaches the store. It saves, and the other members learn of that.
func TestFollowerReleasesWhatItHasSaved(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, size := range []int{2, 3} {
		inBubble(t, size, func(t *testing.T) {
			h := startHolding(t, size)
			h.cutStore(true)
			h.links[h.Index(h.someFollower())].Down.Store(false)
			for i, n := range h.Nodes() {
				h.check(errorOf(n.Set(h.within(15*time.Second), "/k", fmt.Append(nil, "from ", i))))
			}
			h.crashAndRestart()
			h.wantValue("/k", fmt.Sprint("from ", size-1))
		})
	}
}

// A cell saves between the next cell's load and its claim, as if its clocks had stood still while its head died.
// It does not confirm that write, also if the store has refused the bootstrap's touch.
func TestSaveAfterNextCellsLoadIsNotConfirmed(t *testing.T) {
	for _, refusesTouch := range []bool{false, true} {
		inBubble(t, fmt.Sprint("refusesTouch=", refusesTouch), func(t *testing.T) {
			old := startHolding(t, 1)
			old.set("1")
			renewed, claims, mayClaim := make(chan struct{}), make(chan struct{}, 1), make(chan struct{})
			var renewOnce sync.Once
			old.links[0].OnSwap(func(name string, _ int, write func() error) (err error) {
				if name != "head" {
					return write()
				}
				err = errors.New("timeout")
				renewOnce.Do(func() { err = write(); close(renewed) })
				return err
			})
			if <-renewed; refusesTouch {
				time.Sleep(5100 * time.Millisecond) // Only the saver's clocks protect it now.
			}
			old.store.Edit(func(v memmirror.Values) { v["head"] = strings.Replace(v["head"], `"running"`, `"closed"`, 1) })
			link := old.store.NewLink()
			link.OnSwap(func(name string, _ int, write func() error) error {
				if name == "head" {
					life.Wake(claims)
					<-mayClaim
				} else if refusesTouch && !life.IsClosed(mayClaim) {
					return errors.New("refused")
				}
				return write()
			})
			var next meeting
			var starting sync.WaitGroup
			starting.Go(func() { next = startWithoutJoin(t, old.store, 1, using(link)) })
			<-claims
			_, err := old.Node(0).Set(old.within(500*time.Millisecond), "/k", []byte("2"))
			old.cutStore(true)
			close(mayClaim)
			starting.Wait()
			if got := next.get(time.Minute); got != "1" || !errors.Is(err, chubby.ErrUncertain) {
				t.Errorf("Set returned %v, and the next cell has %q; want ErrUncertain and the earlier value", err, got)
			}
		})
	}
}
