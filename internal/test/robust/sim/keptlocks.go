package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/recipes"
)

const oldHolderHost = "10.0.2.4" // a remote client that holds locks in a cell that is lost

// heldLocks are the locks of a cell that is about to be lost. All survivors know their holders.
type heldLocks struct {
	fleet  *fleet
	remote *chubby.Client
	holds  []*oldHold
	tasks  []*task

	barrierEnded atomic.Bool // a Wait for a barrier that nobody opens has returned
}

// grant is a lock or the permit of a semaphore.
type grant interface {
	Context() context.Context
	Sequencer() chubby.Sequencer
}

// oldHold is one grant of the lost cell.
type oldHold struct {
	grant
	link  *link // of the holder's process
	delay time.Duration
	// takeOver waits for the same lock, releases it, and returns its fencing token.
	takeOver func(context.Context, *chubby.Client) (chubby.Sequencer, error)

	workedAt atomic.Int64 // when the holder last relied on the grant, in Unix nanoseconds
	moved    atomic.Bool
}

// work reports whether the holder may still rely on the grant, and records that.
func (h *oldHold) work() bool {
	works := !h.link.dead.Load() && h.Context().Err() == nil
	if works {
		h.workedAt.Store(time.Now().UnixNano())
	}
	return works
}

// acquire gives locks with and without a LockDelay to a remote client, a survivor and a victim. The
// remote client also takes the only permit of a semaphore, and the victim closes a barrier.
func (k *heldLocks) acquire(l loss, survivor, victim *process) {
	f, dir := k.fleet, fmt.Sprint("/inherited/", survivor.node.Status().Epoch)
	network := &link{fleet: f, replica: &replica{id: "old holder", host: oldHolderHost}, host: f.net.Host(oldHolderHost)}
	f.mustCall("dial", func(ctx context.Context) (err error) {
		k.remote, err = chubby.Dial(ctx, chubby.DialOptions{
			Addrs:        []string{serviceName + port},
			Cell:         "test",
			Secret:       f.secret(),
			Insecure:     !f.config.secret,
			SessionLease: l.lease,
			Logger:       slog.New(timelineHandler{f, network.replica.id}),
			Network:      network,
		})
		return err
	})
	f.mustCall("take the locks", func(ctx context.Context) error {
		return errors.Join(
			k.holdLocks(ctx, k.remote, network, dir+"/remote", l),
			k.holdLocks(ctx, survivor.node.Client, survivor.link, dir+"/survivor", l),
			k.holdLocks(ctx, victim.node.Client, victim.link, dir+"/victim", l),
			k.holdPermit(ctx, network, dir+"/semaphore"),
			k.holdBarrier(ctx, victim.node.Client, dir+"/barrier"),
		)
	})
	k.start(func(ctx context.Context) {
		for ; ctx.Err() == nil; pause(ctx, 250*time.Millisecond) {
			for _, h := range k.holds {
				h.work()
			}
		}
	})
}

func (k *heldLocks) start(run func(context.Context)) { k.tasks = append(k.tasks, startTask(run)) }

func (k *heldLocks) holdLocks(ctx context.Context, c *chubby.Client, holder *link, dir string, l loss) error {
	s, err := c.NewSession(ctx, chubby.SessionOptions{Lease: l.lease})
	if err != nil {
		return err
	}
	for _, delay := range []time.Duration{0, l.lockDelay} {
		path := fmt.Sprint(dir, "/", delay)
		lock, err := pick(k.fleet.rng, s.Lock, s.RLock)(ctx, path, chubby.LockDelay(delay))
		if err != nil {
			return err
		}
		takeOver := func(ctx context.Context, c *chubby.Client) (chubby.Sequencer, error) {
			next, err := c.Lock(ctx, path)
			if err != nil {
				return chubby.Sequencer{}, err
			}
			defer next.Unlock(ctx)
			return next.Sequencer(), nil
		}
		k.holds = append(k.holds, &oldHold{grant: lock, link: holder, delay: delay, takeOver: takeOver})
	}
	return nil
}

func (k *heldLocks) holdPermit(ctx context.Context, holder *link, path string) error {
	acquire := func(ctx context.Context, c *chubby.Client) (*recipes.Permit, error) {
		s, _ := recipes.NewSemaphore(c, path, 1) // fails only for bad arguments
		return s.Acquire(ctx)
	}
	permit, err := acquire(ctx, k.remote)
	if err != nil {
		return err
	}
	takeOver := func(ctx context.Context, c *chubby.Client) (chubby.Sequencer, error) {
		next, err := acquire(ctx, c)
		if err != nil {
			return chubby.Sequencer{}, err
		}
		defer next.Release(ctx)
		return next.Sequencer(), nil
	}
	k.holds = append(k.holds, &oldHold{grant: permit, link: holder, takeOver: takeOver})
	return nil
}

// holdBarrier closes a barrier forever, and lets the remote worker wait for it.
func (k *heldLocks) holdBarrier(ctx context.Context, c *chubby.Client, path string) error {
	held, _ := recipes.NewBarrier(c, path) // fails only for a bad path
	if _, err := held.Hold(ctx); err != nil {
		return err
	}
	worker := k.fleet.clients[0].client
	if _, err := worker.LockInfo(ctx, path); err != nil { // The worker must be connected to see the closed barrier.
		return err
	}
	awaited, _ := recipes.NewBarrier(worker, path)
	k.start(func(ctx context.Context) {
		defer k.barrierEnded.Store(true)
		if err := awaited.Wait(ctx); ctx.Err() == nil && !errors.Is(err, recipes.ErrBroken) {
			k.fleet.errorf("nobody has opened the barrier: got %v, want ErrBroken", err)
		}
	})
	return nil
}

// contend makes a random replica ask for each lock, so that the next cell grants it as early as it can.
func (k *heldLocks) contend() {
	for _, h := range k.holds {
		r := k.fleet.anyReplica()
		k.start(func(ctx context.Context) {
			for ; ctx.Err() == nil && !h.moved.Load(); pause(ctx, 100*time.Millisecond) {
				if p := r.process.Load(); p != nil {
					k.tryTakeOver(ctx, h, p)
				}
			}
		})
	}
}

func (k *heldLocks) tryTakeOver(ctx context.Context, h *oldHold, p *process) {
	token, err := h.takeOver(ctx, p.node.Client)
	if err != nil {
		return
	}
	defer h.moved.Store(true)
	f, old := k.fleet, h.Sequencer()
	f.logf("%s gets %s", p.id, old.Path)
	if h.work() {
		f.errorf("%s gets %s, which %s still holds in the lost cell", p.id, old.Path, h.link.replica)
	} else if waited := time.Since(time.Unix(0, h.workedAt.Load())); waited < h.delay {
		f.errorf("%s gets %s only %v after its old holder has worked, despite a LockDelay of %v", p.id, old.Path, waited, h.delay)
	}
	var resource fence.Guard
	if err := errors.Join(resource.Check(old), resource.Check(token)); err != nil || resource.Check(old) == nil {
		f.errorf("the fencing token %v does not replace %v: %v", token, old, err)
	}
}

// check waits until the next cell, which is healthy, has granted each lock and broken the barrier.
func (k *heldLocks) check(l loss) {
	if slices.ContainsFunc(k.holds, (*oldHold).work) {
		k.fleet.countEvent("holder outlived its cell")
	}
	// The survivor and the Raft leader each add a margin for clock drift. A contender may have died too.
	limit := (l.lease+l.lockDelay)*4/3 + 2*defaultLease
	end := time.Now().Add(limit)
	for _, h := range k.holds {
		if !poll(time.Until(end), time.Second, h.moved.Load) {
			k.fleet.fatalf("the next cell has not granted %s within %v", h.Sequencer().Path, limit)
		}
	}
	if !poll(healTime, time.Second, k.barrierEnded.Load) {
		k.fleet.fatalf("the remote worker still waits for a barrier of the lost cell")
	}
}

func (k *heldLocks) close() {
	for _, t := range k.tasks {
		t.stop()
	}
	if k.remote != nil {
		if err := k.remote.Close(); err != nil {
			k.fleet.errorf("the old holder: Close: %v", err)
		}
	}
}
