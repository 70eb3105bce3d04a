package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/robust/oracle"
)

// inflict injects one fault and returns when the fault is over.
func (r *run) inflict(f Fault) {
	r.begun.Add(1)
	r.underWay.Add(1)
	defer r.underWay.Add(-1)
	if !isHarmless(f.Kind) {
		r.harming.Add(1)
		r.harmBegun.Store(true)
		defer r.harming.Add(-1)
	}
	if leader := r.leader(); f.Leader && leader >= 0 && leader < r.plan.Nodes && f.Track == trackNodes+leader%r.plan.Breakers {
		f.Node = leader
	}
	r.note("%v", f)
	from := r.now()
	var done bool
	switch f.Track {
	case 0:
		done = r.breakNetwork(f)
	case trackOffice:
		done = r.office(f)
	case trackClocks:
		done = r.turnClock(f)
	case trackDNS:
		done = r.breakDNS(f)
	case trackTrial:
		done = trials[f.Kind](r, f)
	default:
		done = r.breakNode(f)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if f.Kind != ClockRate || r.plan.Clocks == Wild {
		r.record.trouble = append(r.record.trouble, oracle.Span{From: from, To: r.now()})
	}
	if done {
		r.tally[string(f.Kind)]++
		if f.Step != "" {
			r.tally[string(f.Kind)+" "+f.Step]++
		}
	}
}

func (r *run) breakNetwork(f Fault) bool {
	n := r.plan.Nodes
	at := func(i int) int { return (f.Node + i) % n } // the i-th node after the affected one, wrapping around
	name := func(i int) string { return fmt.Sprint("n", i) }
	both := func(a, b int) {
		r.cell.Cut(a, b)
		r.cell.Cut(b, a)
	}
	switch f.Kind {
	case Isolate:
		r.cell.Partition([]int{f.Node})
	case Split:
		var groups [][]int
		if n == 3 {
			groups = [][]int{{0}, {1}, {2}}
		} else {
			groups = [][]int{nil, nil}
			for i := range n {
				groups[i*2/n] = append(groups[i*2/n], at(i))
			}
		}
		r.cell.Partition(groups...)
	case Bridge:
		for i := 1; i <= n/2; i++ {
			for j := n/2 + 1; j < n; j++ {
				both(at(i), at(j))
			}
		}
	case Ring:
		for i := range n {
			for d := 2; d <= n-2; d++ {
				r.cell.Cut(at(i), at(i+d))
			}
		}
	case OneWay:
		r.cell.Cut(at(0), at(1))
	case LeaderCut:
		leader := r.leader()
		if leader < 0 {
			return false
		}
		r.cell.Partition([]int{leader})
	case ClientCut:
		r.cell.CutClients(f.Node)
	case Latency:
		r.cell.Delay(0, time.Duration(f.Amount)*time.Millisecond)
	case Loss:
		r.net.Lose(float64(f.Amount) / 100)
	case Drip:
		r.net.Drip(int(f.Amount), time.Millisecond)
	case Reset, HalfOpen:
		r.net.Drip(16, time.Millisecond) // so that a lot of data is in flight
		time.Sleep(20 * time.Millisecond)
		for i := 1; i <= n; i++ {
			other := name(at(i))
			if i == n {
				other = "client"
			}
			if f.Kind == Reset {
				r.net.Reset(name(f.Node), other)
			} else {
				r.net.Forget(name(f.Node), other)
			}
		}
		r.net.Drip(0, 0)
	}
	time.Sleep(f.For)
	r.cell.Heal()
	r.cell.Delay(0, 0)
	r.net.Lose(0)
	r.net.Drip(0, 0)
	return true
}

func (r *run) turnClock(f Fault) bool {
	if f.Kind == ClockRate {
		r.cell.Skew(f.Node, f.Amount)
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seats[fmt.Sprint("n", f.Node)].ahead.Add(f.Amount)
	return true
}

const votersMost = 7 // the most voters in a cell; a further member stays a nonvoter

// breakNode breaks one node and brings it back.
func (r *run) breakNode(f Fault) bool {
	if f.Kind == Replace || f.Kind == Lose {
		defer r.alone()()
		return r.replace(f.Node, f.Kind == Replace)
	}
	r.whole <- struct{}{}
	defer func() { <-r.whole }()
	i, id := f.Node, fmt.Sprint("n", f.Node)
	r.mu.Lock()
	s := r.seats[id]
	r.mu.Unlock()
	done := true
	switch f.Kind {
	case Crash:
		r.cell.Crash(i)
	case KillNode:
		s.hooks.Disk.Kill()
		r.killed(i, s)
	case Stop:
		r.cell.Stop(i)
	case DiskError:
		r.cell.Break(i, syscall.EIO)
		done = r.awaitEnd(i, f.For)
	case CrashAt, CrashAfter, KillAt, KillAfter:
		done = r.endAt(f, s)
	case Pause:
		r.excuse(id, 1000*time.Hour)
		r.cell.Pause(i)
	case Stall:
		s.stalls.Add(1)
		r.cell.Stall(i)
	case DiskStall:
		r.cell.StallDisk(i)
	case DiskFull:
		r.cell.SetFree(i, f.Amount)
	case Usurp:
		r.cell.Stop(i)
		done = r.runForeignCell(i, f.For)
	case Starved, CPULimit, ShortPauses:
		ctx, cancel := context.WithTimeout(context.Background(), f.For)
		defer cancel()
		r.loadNode(ctx, f, f.Kind, i)
	}
	if f.Kind != Usurp && !slices.Contains(loadKinds, f.Kind) {
		time.Sleep(f.For)
	}
	r.cell.SetFree(i, math.MaxInt64)
	r.cell.Resume(i)
	if f.Kind == Pause {
		// After one lease by the node's own clock, everything granted before the pause has expired.
		r.excuse(id, r.slow(r.plan.Lease))
	}
	if n := r.cell.Node(i); r.cell.Index(n) < 0 || n.Err() != nil || f.Kind == DiskError {
		r.cell.Restart(i)
	}
	return done
}

// alone waits until no node is broken, and keeps other faults from breaking a node until done is
// called.
func (r *run) alone() (done func()) {
	r.changes <- struct{}{}
	for range cap(r.whole) {
		r.whole <- struct{}{}
	}
	return func() {
		for range cap(r.whole) {
			<-r.whole
		}
		<-r.changes
	}
}

// awaitEnd waits until node i has stopped by itself.
func (r *run) awaitEnd(i int, most time.Duration) bool {
	select {
	case <-r.cell.Node(i).Done():
		return true
	case <-time.After(most):
		return false
	}
}

// killed stops a node whose disk has been cut off, without notifying its peers.
func (r *run) killed(i int, s *seat) {
	s.hooks.Abrupt.Store(true)
	r.cell.Stop(i)
}

// endAt crashes or kills a node at a storage step.
func (r *run) endAt(f Fault, s *seat) bool {
	t := &trap{
		step: f.Step, after: f.Kind == CrashAfter || f.Kind == KillAfter, kills: f.Kind == KillAt || f.Kind == KillAfter,
		sprung: make(chan struct{}),
	}
	end := func() {
		if t.kills {
			r.killed(f.Node, s)
		} else {
			r.cell.Crash(f.Node)
		}
	}
	t.left.Store(f.Amount)
	s.trap.Store(t)
	if f.Step != "log" { // log writes need no trigger, but the other steps do
		t.left.Store(1)
		ctx, cancel := context.WithTimeout(context.Background(), f.For)
		defer cancel()
		n := r.cell.Node(f.Node)
		if f.Step == "vote" {
			_ = n.TransferLeadership(ctx, "") // any outcome will do: the trap tells whether there was a vote
		} else {
			_ = n.Snapshot(ctx)
		}
	}
	select {
	case <-t.sprung:
		end()
		s.trap.Store(nil)
		return true
	case <-time.After(f.For):
	}
	s.trap.Store(nil)
	select {
	case <-t.sprung: // the trap fired at the last moment
		end()
		return true
	default:
		return false
	}
}

// replace wipes the disk of node i and brings the node back as a new member. If first is set, the
// other members remove the old member beforehand. Otherwise the node restarts with its original
// options, and one call puts it in the old member's place.
//
// Like a careful operator, replace first waits until all other nodes have caught up. A node that
// was cut off while members joined does not know them, and cannot vote for them until a node that
// knows them is back.
func (r *run) replace(i int, first bool) bool {
	id := fmt.Sprint("n", i)
	r.mu.Lock()
	s := r.seats[id]
	r.mu.Unlock()
	r.insist("a read at each node", func(ctx context.Context) error {
		for _, n := range r.cell.Nodes() {
			if _, err := n.Get(ctx, account(0)); err != nil { // the read waits until this node has caught up
				return err
			}
		}
		return nil
	})
	r.cell.Crash(i)
	s.fresh.Store(true)
	via := (i + 1) % r.plan.Nodes
	if !first {
		r.awaitDiskUnneeded(i)
		r.cell.Wipe(i, false)
		r.cell.Restart(i)
		r.insist("put the fresh "+id+" in its place", func(ctx context.Context) error {
			err := r.cell.Node(via).ReplaceMember(ctx, id, nil)
			if errors.Is(err, chubby.ErrConflict) && r.cell.Node(i).Status().Ready {
				return nil // an earlier call succeeded, but its response was lost
			}
			return err
		})
		r.awaitVote(via, id)
		return true
	}
	r.succeed(i)
	r.awaitVote(via, id)
	return true
}

// succeed removes node i, which is down, from the cell, and restarts it as a new member with an
// empty disk.
func (r *run) succeed(i int) (ok bool) {
	r.awaitDiskUnneeded(i)
	id, via := fmt.Sprint("n", i), (i+1)%r.plan.Nodes
	ok = r.insist("remove "+id, func(ctx context.Context) error {
		err := r.cell.Node(via).RemoveMember(ctx, id)
		if errors.Is(err, chubby.ErrNotFound) {
			return nil
		}
		return err
	})
	r.cell.Wipe(i, true)
	r.cell.Restart(i)
	return ok
}

// insist retries f until it succeeds. Other faults continue meanwhile.
func (r *run) insist(what string, f func(context.Context) error) (ok bool) {
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		err := f(ctx)
		cancel()
		if err == nil {
			return true
		}
		if time.Since(start) > 2*time.Minute {
			r.fail("%s, after %v: %v", what, time.Since(start), err)
			return false
		}
	}
}

func (r *run) awaitVote(via int, id string) bool {
	return r.insist("vote of "+id, func(ctx context.Context) error {
		list, err := r.cell.Node(via).Members(ctx)
		if err != nil {
			return err
		}
		for _, m := range list {
			if m.ID == id && m.Voter {
				return nil
			}
		}
		return fmt.Errorf("%s has no vote: %+v", id, list)
	})
}

// office runs an action of an operator or a caller, regardless of other faults in progress.
func (r *run) office(f Fault) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	n := r.cell.Node(f.Node)
	switch f.Kind {
	case Snapshot:
		done := false
		for _, n := range r.cell.Nodes() {
			done = n.Snapshot(ctx) == nil || done
		}
		return done
	case Transfer:
		return n.TransferLeadership(ctx, "") == nil
	case Grow:
		defer r.alone()()
		i := r.cell.Add()
		id := fmt.Sprint("n", i)
		if r.plan.Nodes < votersMost {
			r.awaitVote(f.Node, id)
		}
		r.insist("remove "+id, func(ctx context.Context) error {
			err := r.cell.Node(f.Node).RemoveMember(ctx, id)
			if errors.Is(err, chubby.ErrNotFound) {
				return nil
			}
			return err
		})
		r.cell.Stop(i)
		return true
	case Backup:
		return r.checkBackup(ctx, f)
	case Unheard:
		return r.transferUnheard(ctx, f)
	case Overtake:
		return r.overtakeSnapshot(f)
	case Full:
		return r.overloadNewHome(f)
	case Burst, Crowd:
		n := n.Client
		if f.Kind == Crowd {
			n = r.clients[f.Node%len(r.clients)]
		}
		var calls sync.WaitGroup
		for i := range 4 * pendingMost {
			calls.Go(func() {
				_, err := n.Set(ctx, fmt.Sprintf("/burst/%d", i%10), []byte("x"))
				if errors.Is(err, chubby.ErrOverloaded) {
					r.count("call refused for overload")
				}
			})
		}
		calls.Wait()
		return true
	}
	return false
}
