package steady

import (
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"os"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/recipes"
)

// A row is one kind of load. Only name and call are required.
type row struct {
	name string
	// call is the body of the loop. Calls overlap if they take longer than the loop's interval. A call
	// may leave keys behind, but must give back its sessions, locks and watches, even if x ends early.
	call    func(x turn) error
	want    error       // the result of every call
	warns   []string    // parts of the warnings that the call deserves
	prepare func(*play) // runs once, before the load
	maxRate int         // calls a second, for an expensive row
}

var rows = []row{
	{name: "Nothing", call: func(x turn) error { return nil }},

	// Keys.
	{name: "Get", call: func(x turn) error { return errOf(x.Get(x, "/data/file")) }},
	{name: "GetMissing", want: chubby.ErrNotFound, call: func(x turn) error { return errOf(x.Get(x, x.path)) }},
	{name: "GetUnderWrites", call: func(x turn) error {
		return errors.Join(
			errOf(x.Get(x, "/data/file")),
			errOf(x.Stat(x, "/data/file")),
			errOf(x.other.Set(x, "/data/file", nil)))
	}},
	{name: "GetBystandersFile", call: func(x turn) error { return errOf(x.Get(x, "/ping/other")) }},
	{name: "FastGet", call: func(x turn) error { return errOf(x.FastGet(x, "/data/file")) }},
	{name: "List", call: func(x turn) error {
		return errors.Join(errOf(x.List(x, "/data")), errOf(x.ListContents(x, "/data")), errOf(x.GetTree(x, "/data")))
	}},
	{name: "ChildrenLeft", call: func(x turn) error {
		return readFirst(x.Children(x, "/data", chubby.ListOptions{Contents: true}))
	}},
	{name: "ListLong", prepare: addManyKeys, maxRate: 3, call: func(x turn) error {
		return errors.Join(errOf(x.List(x, "/data")), errOf(x.ListContents(x, "/data")))
	}},
	{name: "GetTreeLong", prepare: addManyKeys, maxRate: 3, call: func(x turn) error {
		return readFirst(x.ObserveTree(x, "/data"))
	}},
	{name: "Set", call: func(x turn) error { return errOf(x.Set(x, "/data/file", nil, chubby.IfExists())) }},
	{name: "SetLarge", maxRate: 3, call: func(x turn) error {
		return errors.Join(errOf(x.Set(x, "/data/file", zeros[:200<<10])), errOf(x.Get(x, "/data/file")))
	}},
	{name: "SetTooLarge", want: chubby.ErrTooLarge, maxRate: 20, call: func(x turn) error {
		return errOf(x.Set(x, x.path, zeros))
	}},
	{name: "SetConflict", want: chubby.ErrConflict, call: func(x turn) error {
		return errOf(x.Set(x, "/data/file", nil, chubby.IfGeneration(1)))
	}},
	{name: "SetBadPath", want: chubby.ErrBadPath, call: func(x turn) error {
		return errOf(x.Set(x, "/a/../b", nil))
	}},
	{name: "SetDenied", want: chubby.ErrPermission, prepare: denySecret, call: func(x turn) error {
		return errOf(x.Set(x, "/secret", nil))
	}},
	{name: "GetDenied", want: chubby.ErrPermission, prepare: denySecret, call: func(x turn) error {
		return errOf(x.Get(x, "/secret"))
	}},
	{name: "SetACL", call: func(x turn) error {
		return errors.Join(errOf(x.SetACL(x, "/data", aclFor("all"))), errOf(x.ACLInfo(x, "/data")))
	}},
	{name: "CompareAndSwap", call: func(x turn) error {
		return errOf(x.CompareAndSwap(x, "/data/number", []byte("0"), []byte("0")))
	}},
	{name: "AddSub", call: func(x turn) error {
		return errors.Join(
			errOf(x.Add(x, "/data/number", 1, math.MaxInt64)),
			errOf(x.Sub(x, "/data/number", 1, math.MinInt64)))
	}},
	{name: "Txn", call: func(x turn) error {
		return errOf(x.Txn(x, chubby.Txn{
			If:   []chubby.Cond{chubby.At(x.path, chubby.IfAbsent())},
			Then: []chubby.Op{chubby.OpSet(x.path, nil), chubby.OpGet("/data/file"), chubby.OpAdd("/data/number", 1, math.MaxInt64)},
		}))
	}},
	{name: "DeleteTree", call: func(x turn) error {
		must(x.Set(x, x.path+"/a/b", nil))
		return x.DeleteTree(x, x.path)
	}},
	{name: "TTL", call: func(x turn) error {
		return errOf(x.Create(x, x.path, nil, chubby.CreateOptions{TTL: time.Second}))
	}},
	{name: "TTLDeleted", call: func(x turn) error {
		return x.createAndDelete(chubby.CreateOptions{TTL: time.Hour})
	}},
	{name: "Ephemeral", call: func(x turn) error {
		return x.createAndDelete(chubby.CreateOptions{Ephemeral: true})
	}},

	// Locks.
	{name: "Lock", call: func(x turn) error { return x.hold(x.Lock(x, x.path)) }},
	{name: "LockContended", call: func(x turn) error {
		return errors.Join(x.hold(x.Lock(x, "/hot")), x.hold(x.other.Lock(x, "/hot")))
	}},
	{name: "RLock", call: func(x turn) error {
		return errors.Join(x.hold(x.RLock(x, "/hot")), x.hold(x.TryRLock(x, "/hot")))
	}},
	{name: "TryLockHeld", want: chubby.ErrLockHeld, call: func(x turn) error {
		return x.hold(x.TryLock(x, "/held"))
	}},
	{name: "LockDenied", want: chubby.ErrPermission, prepare: denySecret, call: func(x turn) error {
		return x.hold(x.Lock(x, "/secret"))
	}},
	{name: "LockTimesOut", want: context.DeadlineExceeded, call: func(x turn) error {
		return x.hold(x.Lock(x.shortly(), "/held"))
	}},
	{name: "LockDelay", call: func(x turn) error {
		return x.hold(x.Lock(x, x.path, chubby.LockDelay(time.Minute)))
	}},
	{name: "MaxHold", call: func(x turn) error { return x.hold(x.Lock(x, x.path, chubby.MaxHold(time.Hour))) }},
	{name: "MaxHoldShared", call: func(x turn) error {
		return x.hold(x.RLock(x, "/hot", chubby.MaxHold(time.Hour)))
	}},
	{name: "MaxHoldRunsOut", call: func(x turn) error {
		<-must(x.Lock(x, x.path, chubby.MaxHold(300*time.Millisecond))).Gone()
		return nil
	}},
	{name: "WithLockFenced", call: func(x turn) error {
		return x.WithLock(x, x.path, func(ctx context.Context, l *chubby.Lock) error {
			return errors.Join(
				x.CheckSequencer(ctx, l.Sequencer()),
				errOf(x.Set(ctx, "/data/file", nil, chubby.IfHolds(l.Sequencer()))))
		})
	}},
	{name: "TryWithLock", call: func(x turn) error {
		return x.TryWithLock(x, x.path, func(context.Context, *chubby.Lock) error { return nil })
	}},
	{name: "LockInfo", call: func(x turn) error {
		return errors.Join(errOf(x.LockInfo(x, "/held")), readFirst(x.Locks(x, "/")), readFirst(x.DelayedLocks(x, "/")))
	}},

	// Sessions and handles.
	{name: "NewSession", call: func(x turn) error {
		return must(x.NewSession(x, chubby.SessionOptions{})).Close(x)
	}},
	{name: "SessionClosedInUse", call: func(x turn) error {
		s := must(x.NewSession(x, chubby.SessionOptions{Lease: time.Minute}))
		defer s.Close(x)
		x.background.Go(func() { s.Lock(x, "/held") })
		must(s.Create(x, x.path, nil, chubby.CreateOptions{Ephemeral: true}))
		return errOf(s.Lock(x, x.path, chubby.MaxHold(time.Hour)))
	}},
	{name: "EndOthersSession", warns: []string{"session", "lock"}, call: func(x turn) error {
		return x.evict(x.other)
	}},
	{name: "EndOwnSession", warns: []string{"session", "lock"}, call: func(x turn) error {
		return x.evict(x.Client)
	}},
	{name: "DialClose", maxRate: 20, call: func(x turn) error {
		c := x.dial(nil)
		return errors.Join(errOf(c.Get(x, "/ping/other")), errOf(c.Lock(x, x.path)), c.Close())
	}},
	{name: "Handle", call: func(x turn) error {
		h := must(x.OpenHandle(x, x.path, chubby.HandleOptions{Write: true, Create: true, Ephemeral: true}))
		defer h.Close(x)
		must(h.Acquire(x, chubby.Exclusive))
		return errors.Join(h.CheckSequencer(x, must(h.GetSequencer())), errOf(h.SetContents(x, nil)),
			errOf(h.GetContentsAndStat(x)), h.Release(x), must(x.ParseHandle(x, h.String())).Close(x))
	}},
	{name: "HandleOfDir", call: func(x turn) error {
		h := must(x.OpenHandle(x, x.path, chubby.HandleOptions{Write: true, Create: true, Dir: true}))
		defer h.Close(x)
		defer h.Poison()
		events := h.Events(x)
		child := must(h.Create(x, "child", chubby.HandleOptions{Write: true}))
		return errors.Join(
			readFirst(events),
			errOf(h.ReadDir(x)),
			errOf(h.TryAcquire(x, chubby.Shared)),
			child.Delete(x),
			child.Close(x))
	}},

	// Watches.
	{name: "Watch", call: func(x turn) error {
		written := must(x.Txn(x, chubby.Txn{Then: []chubby.Op{chubby.OpSet(x.path, nil)}}))
		return readFirst(x.Watch(x, x.path, chubby.WatchOptions{From: written.Revision}))
	}},
	{name: "WatchTimesOut", want: context.DeadlineExceeded, call: func(x turn) error {
		return readFirst(x.Watch(x.shortly(), x.path, chubby.WatchOptions{}))
	}},
	{name: "WatchUnread", call: func(x turn) error {
		x.Watch(x.shortly(), "/", chubby.WatchOptions{Recursive: true})
		return nil
	}},
	{name: "WatchDenied", want: chubby.ErrPermission, prepare: denySecret, call: func(x turn) error {
		return readFirst(x.Watch(x, "/secret", chubby.WatchOptions{}))
	}},
	{name: "Observe", call: func(x turn) error {
		return errors.Join(
			readFirst(x.Observe(x, "/data/file")),
			readFirst(x.ObserveTree(x, "/data")),
			readFirst(x.ObserveLeader(x, "/held")))
	}},

	// Elections.
	{name: "Leader", call: func(x turn) error {
		_, _, err := x.Candidates(x, "/held")
		return errors.Join(err, errOf(x.Leader(x, "/held")))
	}},
	{name: "CampaignResign", call: func(x turn) error {
		l := must(x.Campaign(x, x.path, nil))
		return errors.Join(l.Publish(x, []byte("v")), l.Resign(x))
	}},
	{name: "RunLeader", call: func(x turn) error {
		return x.RunLeader(x, x.path, nil, returnAtOnce, chubby.Watchdog(time.Minute))
	}},
	{name: "RunLeaderPriority", maxRate: 20, call: func(x turn) error {
		return x.RunLeader(x, x.path, nil, returnAtOnce, chubby.Priority(1))
	}},
	{name: "RunLeaderTimesOut", want: context.DeadlineExceeded, maxRate: 20, call: func(x turn) error {
		return x.RunLeader(x.shortly(), "/held", nil, returnAtOnce, chubby.Preempt(time.Second))
	}},
	{name: "StepDown", want: context.DeadlineExceeded, warns: []string{"stepping down"}, maxRate: 20, call: func(x turn) error {
		return x.RunLeader(x.shortly(), x.path, nil, func(context.Context, *chubby.Leadership) error { return chubby.ErrStepDown })
	}},
	{name: "Switchover", maxRate: 3, call: func(x turn) error {
		ctx, cancel := context.WithCancel(x)
		defer cancel()
		leads := make(chan bool, 9)
		lead := func(term context.Context, _ *chubby.Leadership) error { leads <- true; <-term.Done(); return nil }
		x.background.Go(func() { x.RunLeader(ctx, x.path, nil, lead, chubby.Priority(1)) })
		x.background.Go(func() { x.other.RunLeader(ctx, x.path, nil, lead, chubby.Priority(1)) })
		select {
		case <-leads:
		case <-ctx.Done():
		}
		return x.Switchover(x, x.path, "")
	}},

	// Operations.
	{name: "Backup", maxRate: 20, call: func(x turn) error { return x.Backup(x, io.Discard) }},
	{name: "BackupFails", want: os.ErrInvalid, prepare: addManyKeys, maxRate: 3, call: func(x turn) error {
		return x.Backup(x, (*os.File)(nil))
	}},
	{name: "Status", maxRate: 20, call: func(x turn) error {
		_, _, _, _ = x.node.Status(), x.node.Metrics(), x.Metrics(), x.CrashStatus()
		return errors.Join(x.node.WaitReady(x), errOf(x.node.Overview(x, "")))
	}},
	{name: "Probe", maxRate: 20, call: func(x turn) error { return errOf(x.Probe(x)) }},
	{name: "Members", call: func(x turn) error {
		return errors.Join(errOf(x.Members(x)), errOf(x.Epoch(x)), readFirst(x.Sessions(x)))
	}},
	{name: "AddVoterAgain", call: func(x turn) error { return x.AddVoter(x, "n0", "n0:1") }},
	{name: "RemoveStranger", want: chubby.ErrNotFound, call: func(x turn) error {
		return x.RemoveMember(x, "stranger")
	}},
	{name: "SnapshotAndCheck", maxRate: 3, call: func(x turn) error {
		id := x.node.Status().ID
		return errors.Join(x.SnapshotMember(x, id), x.CheckMember(x, id))
	}},

	// Recipes.
	{name: "SemaphoreTry", call: func(x turn) error {
		return must(must(recipes.NewSemaphore(x.Client, x.path, 3)).TryAcquire(x)).Release(x)
	}},
	{name: "Semaphore", maxRate: 20, call: func(x turn) error {
		seats := must(recipes.NewSemaphore(x.Client, "/load/seats", 3))
		return seats.WithPermit(x, func(context.Context, *recipes.Permit) error { return nil })
	}},
	{name: "Barrier", call: func(x turn) error {
		b := must(recipes.NewBarrier(x.Client, x.path))
		return errors.Join(must(b.Hold(x)).Open(context.WithoutCancel(x)), b.Wait(x))
	}},
	{name: "DoubleBarrier", maxRate: 20, call: func(x turn) error {
		p := must(must(recipes.NewDoubleBarrier(x.Client, x.path, 1)).Enter(x))
		defer p.Session().Close(x)
		return p.Leave(x)
	}},
	{name: "Latch", call: func(x turn) error {
		l := must(recipes.NewCountDownLatch(x.Client, x.path, 1))
		return errors.Join(l.CountDown(x, "a"), l.Wait(x), l.Reset(x))
	}},
	{name: "Counter", call: func(x turn) error {
		return errOf(must(recipes.NewCounter(x.Client, "/data/number", 0, math.MaxInt64)).Add(x, 1))
	}},
	{name: "Group", maxRate: 20, call: func(x turn) error {
		g := must(recipes.NewGroup(x.Client, x.path))
		return g.RunMember(x, "a", nil, func(ctx context.Context, m *recipes.Membership) error {
			return errors.Join(m.Update(ctx, nil), readFirst(g.Watch(ctx)))
		})
	}},
	{name: "Shards", want: context.DeadlineExceeded, maxRate: 3, call: func(x turn) error {
		return must(recipes.NewShards(x.Client, x.path, recipes.Numbered(3))).Run(x.shortly(), recipes.Instance{ID: "a"},
			func(ctx context.Context, _ string, _ chubby.Sequencer) error { <-ctx.Done(); return nil })
	}},
	{name: "Elector", call: func(x turn) error {
		e := must(recipes.NewElector(x.Client, x.path, nil))
		<-x.shortly().Done()
		return e.Close()
	}},
	{name: "Locker", call: func(x turn) error {
		once := must(recipes.NewLocker[*chubby.Lock](x.Client, "/load/jobs", time.Second))
		return errOf(once.Run(x, "job", func(context.Context) error { return nil }))
	}},
	{name: "Watcher", maxRate: 20, call: func(x turn) error {
		w := must(recipes.NewWatcher(x.Client, x.path))
		defer w.Close()
		return errors.Join(w.SetUpdateCallback(func(string) {}), w.Update())
	}},

	// Requests through ToLeader.
	{name: "ToLeaderLocal", prepare: serveAsLeader, call: func(x turn) error {
		return errors.Join(x.requestEcho(http.MethodGet, ""), x.requestEcho(http.MethodPost, x.path))
	}},
	{name: "ToLeaderForwarded", prepare: serveAsStandby, call: func(x turn) error {
		return errors.Join(x.requestEcho(http.MethodGet, ""), x.requestEcho(http.MethodPost, x.path))
	}},
	{name: "ToLeaderStreamLeft", prepare: serveAsStandby, maxRate: 150, call: func(x turn) error {
		return must(x.sendRequest(x, http.MethodGet, "/stream", "")).Body.Close()
	}},
	{name: "ToLeaderTimesOut", want: context.DeadlineExceeded, prepare: serveAsStandby, maxRate: 150, call: func(x turn) error {
		return must(x.sendRequest(x.shortly(), http.MethodGet, "/hang", "")).Body.Close()
	}},
}
