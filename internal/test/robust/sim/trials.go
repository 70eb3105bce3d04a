package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/internal/hook"
)

// trials lists the scenarios: sequences of events that random faults produce too rarely. Each run
// has one scenario, after its faults are over and while its callers continue. So a failure in the
// scenario has no other cause, and the checks can be strict. A scenario leaves the cell healthy.
//
// A scenario returns false if the situation that it waited for did not occur.
var trials = map[Kind]func(*run, Fault) bool{
	NewVoter: (*run).dieBeforeVote,
	Rolling:  (*run).replaceMachines,
	Loggers:  (*run).hangLoggers,
	Names:    (*run).delayNameService,
	NoDNS:    (*run).failOverWithoutDNS,
	Deploy:   (*run).closeAllAtOnce,
	Line:     (*run).cutLine,
	Narrow:   (*run).dropLargePackets,
	SetBack:  (*run).setDiskBack,
	Clone:    (*run).cloneMember,
	Silence:  (*run).stallHomeMember,
	Load:     (*run).loadAllNodes,
	Takeover: (*run).freezeLeaderOfPair,

	SlowDisks: (*run).slowAllDisks,
}

// membersByID returns the members as a node knows them.
func membersByID(n *chubby.Node) map[string]chubby.Member {
	all := make(map[string]chubby.Member)
	for _, m := range n.Status().Members {
		all[m.ID] = m
	}
	return all
}

// waitUntil reports whether a condition comes true within d. It checks every 5 ms.
func waitUntil(d time.Duration, condition func() bool) bool {
	for end := time.Now().Add(d); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// dieBeforeVote kills half of the voters just before another member gets its vote. With the new
// voter, a quorum and a leader remain, so no read may wait forever for the dead voters.
func (r *run) dieBeforeVote(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	node, comes := r.cell.Node(lead), (lead+1)%r.plan.Nodes
	id := fmt.Sprint("n", comes)
	r.cell.Crash(comes)
	r.succeed(comes) // the number of voters is even now
	defer r.awaitVote(lead, id)
	if !waitUntil(r.plan.settle(), func() bool { return membersByID(node)[id].WantsVote }) {
		return false
	}
	// The leader grants the vote after the member has kept up for three heartbeats, and steps down
	// within one heartbeat of losing its quorum.
	time.Sleep(r.plan.Heartbeat*3 - f.For%(r.plan.Heartbeat/2))
	reads, stop := context.WithCancel(context.Background())
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop()
	for range 3 {
		readers.Go(func() {
			for ; reads.Err() == nil; pause(reads, time.Millisecond) {
				call, cancel := context.WithTimeout(reads, r.plan.Heartbeat)
				_, _ = node.Members(call) // the leader responds to this only after a quorum check
				cancel()
			}
		})
	}
	for i := range (r.plan.Nodes - 1) / 2 {
		dead := (comes + 1 + i) % r.plan.Nodes
		r.cell.Crash(dead)
		defer r.cell.Restart(dead)
	}
	if !waitUntil(r.plan.Heartbeat, func() bool { return membersByID(node)[id].Voter }) ||
		node.Status().Role != chubby.RoleLeader {
		return false
	}
	call, cancel := context.WithTimeout(context.Background(), 2*r.plan.settle())
	defer cancel()
	start := time.Now()
	if _, err := node.Get(call, account(0)); err != nil {
		r.fail("%s got its vote when others died, a majority is there, and n%d reads nothing for %v: %v",
			id, lead, time.Since(start), err)
	}
	return true
}

// replaceMachines replaces machines one by one with others that have empty disks. It takes the next
// machine when the new member is ready, or when its status page says HEALTHY.
func (r *run) replaceMachines(f Fault) bool {
	for step := range 3 {
		i := (f.Node + step) % r.plan.Nodes
		r.cell.Crash(i)
		if !r.succeed(i) {
			return true // the cell is lost
		}
		n := r.cell.Node(i)
		if !r.insist(fmt.Sprintf("n%d is ready", i), func(ctx context.Context) error {
			if f.Amount == 0 {
				return n.WaitReady(ctx)
			}
			page := httptest.NewRecorder()
			chubbyhttp.Handler("", n).ServeHTTP(page, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
			if first, _, _ := strings.Cut(page.Body.String(), "\n"); !strings.HasPrefix(first, "HEALTHY") {
				return fmt.Errorf("the cell is %s", first)
			}
			return nil
		}) {
			return true
		}
	}
	return true
}

// hangLoggers blocks the loggers of all programs, as a hanging disk or network would. The cell must
// still elect another leader and respond. A holder must learn that it has lost its lock before
// another process gets the lock.
func (r *run) hangLoggers(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	const path, host = "/mute", "mute"
	c, err := r.dialWith(ctx, host, r.net.Host(host), 0, r.plan.Nodes, func(o *chubby.DialOptions) {
		o.Logger = slog.New(&ear{r, &r.visitors, host, slog.LevelInfo})
	})
	if err != nil {
		return false
	}
	defer c.Close()
	held, err := c.Lock(ctx, path)
	if err != nil {
		return false
	}
	// The expiry of this lock is logged.
	if _, err := c.Lock(ctx, path+"/short", chubby.MaxHold(100*time.Millisecond)); err != nil {
		return false
	}
	var ids []string
	for i := range r.plan.Nodes {
		ids = append(ids, fmt.Sprint("n", i))
		r.net.Cut(host, ids[i])
		r.net.Cut(ids[i], host)
	}
	defer r.cell.Heal()
	end := r.blockLoggers(ids...)
	defer time.AfterFunc(time.Minute, end).Stop() // otherwise a goroutine that waits for a logger would never end
	old, closed := r.cell.Node(lead), make(chan struct{})
	defer func() {
		end()
		<-closed
		r.cell.Restart(lead)
	}()
	start := time.Now()
	go func() {
		defer close(closed)
		r.cell.Crash(lead) // Crash waits for the logger at its end
	}()
	if !waitUntil(10*time.Second, func() bool { return isDone(old) }) {
		r.fail("loggers hang, and n%d has not ended after %v", lead, time.Since(start))
	}
	start = time.Now()
	soon, done := context.WithTimeout(ctx, r.plan.settle())
	defer done()
	for i := range r.plan.Nodes {
		if i == lead {
			continue
		}
		if _, err := r.place(i).Set(soon, "/healed", nil); err != nil {
			r.fail("loggers hang, and n%d takes no call %v after the cell leader died: %v", i, time.Since(start), err)
		}
	}
	if _, err := r.place((lead+1)%r.plan.Nodes).Lock(ctx, path); err != nil {
		r.fail("loggers hang, and the lock of a client that is cut off is never free: %v", err)
	}
	select {
	case <-held.Context().Done():
	default:
		if r.plan.Clocks != Wild {
			r.fail("loggers hang, and two hold one lock: the first was not told")
		}
	}
	return true
}

// blockLoggers blocks the loggers of these nodes and of all remote clients, until end is called.
func (r *run) blockLoggers(ids ...string) (end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	hang := []*seat{&r.visitors}
	for _, id := range ids {
		hang = append(hang, r.seats[id])
	}
	for _, s := range hang {
		s.mute.Shut()
	}
	return func() {
		for _, s := range hang {
			s.mute.Open()
		}
	}
}

func isDone(n *chubby.Node) bool {
	select {
	case <-n.Done():
		return true
	default:
		return false
	}
}

// delayNameService makes DNS lookups take 5 s, as they do when the first DNS server is down. A new
// client must still find the cell, and a restarted member must be back soon.
func (r *run) delayNameService(f Fault) bool {
	const late = 5 * time.Second
	r.outside.nameDelay.Store(int64(late))
	defer r.outside.nameDelay.Store(0)
	r.cell.Stop(f.Node)
	r.cell.Restart(f.Node)
	start := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), late+2*r.plan.settle())
	defer cancel()
	c, err := r.dial(ctx, "newcomer", machine{r.net.Host("newcomer"), "newcomer", &r.outside}, 0, r.plan.Nodes)
	if err != nil {
		r.fail("names take %v, and a client finds no member in %v: %v", late, time.Since(start), err)
	} else {
		defer c.Close()
	}
	if _, err := r.place(f.Node).Get(ctx, account(0)); err != nil {
		r.fail("names take %v, and n%d reads nothing %v after its start: %v", late, f.Node, time.Since(start), err)
	}
	return true
}

// closeAllAtOnce closes all members at the same moment and restarts them, one of them late. The
// locks that their programs held must be free as soon as there is a Raft leader.
func (r *run) closeAllAtOnce(f Fault) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	path := func(i int) string { return fmt.Sprint("/deployed/", i) }
	for i := range r.plan.Nodes {
		if _, err := r.place(i).Lock(ctx, path(i)); err != nil {
			return false
		}
	}
	// Close first waits for the callers that work under a lock, and by then the quorum has gone. Such a member
	// ends its sessions only when it starts again, which the late one does not do in time.
	r.mu.Lock()
	isLateAtWork := r.holding[f.Node] > 0
	r.mu.Unlock()
	var all sync.WaitGroup
	for i := range r.plan.Nodes {
		all.Go(func() { r.cell.Stop(i) })
	}
	all.Wait()
	for i := range r.plan.Nodes {
		if i != f.Node {
			r.cell.Restart(i)
		}
	}
	start, bound := time.Now(), r.plan.settle()
	for i := range r.plan.Nodes {
		if i == f.Node && isLateAtWork {
			continue
		}
		l, err := r.place((f.Node+1)%r.plan.Nodes).Lock(ctx, path(i))
		if took := time.Since(start); err != nil || took > bound {
			r.fail("all members were closed in good order, and all but n%d started again: "+
				"a lock of n%d is shut for %v, bound %v: %v",
				f.Node, i, took, bound, err)
		}
		if err == nil {
			_ = l.Unlock(ctx) // nobody waits for the lock
		}
	}
	r.cell.Restart(f.Node)
	return r.plan.Lease > bound // otherwise the locks would have been free soon in any case
}

// cutLine breaks the connection between one member and the Raft leader, while both reach the other
// members. The member's program must continue.
func (r *run) cutLine(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	far := (lead + 1 + f.Node%(r.plan.Nodes-1)) % r.plan.Nodes
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	l, err := r.place(far).Lock(ctx, "/far")
	if err != nil {
		return false
	}
	r.cell.Cut(lead, far)
	r.cell.Cut(far, lead)
	defer r.cell.Heal()
	start := time.Now()
	_, err = r.place(far).Set(ctx, "/far", nil)
	for errors.Is(err, chubby.ErrUncertain) { // a short lease ended before the two had found a relay
		_, err = r.place(far).Set(ctx, "/far", nil)
	}
	if took, bound := time.Since(start), 2*r.plan.settle(); err != nil || took > bound {
		r.fail("n%d and the cell leader n%d do not reach each other, and both reach others: a write took %v, bound %v: %v",
			far, lead, took, bound, err)
	}
	time.Sleep(2 * r.plan.Lease)
	// Finding a relay takes ten heartbeats, and a third of the lease may have passed since the last
	// KeepAlive; see docs/internals/mechanisms.md.
	if r.plan.Clocks != Wild && r.plan.Lease > max(r.plan.settle(), 15*r.plan.Heartbeat) && l.Context().Err() != nil {
		r.fail("n%d and the cell leader n%d do not reach each other, and both reach others: a lock is lost: %v",
			far, lead, context.Cause(l.Context()))
	}
	_ = l.Unlock(ctx) // the lock may be lost
	return true
}

// dropLargePackets drops every large message that the Raft leader sends, as a route with a wrong
// MTU does. The leader's heartbeats still arrive. The other members must not wait for this leader
// forever.
func (r *run) dropLargePackets(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	name := fmt.Sprint("n", lead)
	r.outside.narrowHost.Store(&name)
	defer r.outside.narrowHost.Store(nil)
	// After this time such a leader gives up; see docs/operations.md.
	timeout := max(10*time.Second, 25*r.plan.Heartbeat)
	ctx, cancel := context.WithTimeout(context.Background(), timeout+2*r.plan.settle())
	defer cancel()
	var large sync.WaitGroup
	large.Go(func() {
		_, _ = r.place(lead).Set(ctx, "/large", make([]byte, 20*packetBytesMax)) // any outcome will do
	})
	time.Sleep(100 * time.Millisecond)
	start := time.Now()
	if _, err := r.place((lead+1)%r.plan.Nodes).Set(ctx, "/small", nil); err != nil {
		r.fail("what n%d sends arrives if it is small: no write in %v: %v", lead, time.Since(start), err)
	}
	cancel()
	large.Wait()
	return true
}

// stallHomeMember stalls the home member of a client with a short lease. The other members work, so
// the client must keep its lock.
func (r *run) stallHomeMember(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes || r.plan.Clocks == Wild {
		return false
	}
	const host = "listener"
	home, lease := (lead+1+f.Node%(r.plan.Nodes-1))%r.plan.Nodes, max(5*r.plan.Heartbeat, 1500*time.Millisecond)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := r.dialWith(ctx, host, r.net.Host(host), 0, r.plan.Nodes, func(o *chubby.DialOptions) {
		o.SessionLease, o.CacheBytes = lease, 0
	})
	if err != nil {
		return false
	}
	defer c.Close()
	for i := range r.plan.Nodes {
		if i != home {
			r.net.Cut(host, fmt.Sprint("n", i))
			r.net.Cut(fmt.Sprint("n", i), host)
		}
	}
	defer r.cell.Heal()
	time.Sleep(10 * time.Second) // lets the client move to this home
	r.cell.Heal()
	l, err := c.Lock(ctx, "/silence")
	if err != nil {
		return false
	}
	time.Sleep(lease + f.For%lease)
	r.cell.Stall(home)
	time.Sleep(3 * lease)
	if err := l.Context().Err(); err != nil {
		r.fail("n%d fell silent, and the others are well: a client with a lease of %v lost its lock: %v",
			home, lease, context.Cause(l.Context()))
	}
	r.cell.Resume(home)
	return true
}

// setDiskBack replaces a member's disk with an older copy, after writes that only a bare quorum
// has. That disk must not vote, because it could form a quorum that lacks these writes.
func (r *run) setDiskBack(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	old := (lead + 1) % r.plan.Nodes
	id := fmt.Sprint("n", old)
	r.mu.Lock()
	s := r.seats[id]
	r.mu.Unlock()
	copied := s.hooks.Disk.Copy()
	var away []int
	for i := r.plan.Nodes/2 + 1; i < r.plan.Nodes; i++ {
		away = append(away, (lead+i)%r.plan.Nodes)
		r.cell.Stop(away[len(away)-1])
	}
	for range 5 {
		r.incrementOnce(ctx, r.place(old))
	}
	r.cell.Stop(old)
	s.older.Store(copied)
	r.cell.Restart(old)
	if back := r.cell.Node(old); !waitUntil(10*time.Second, func() bool { return isDone(back) }) {
		r.fail("the disk of %s was set back to an older copy, and it goes on", id)
	}
	for _, i := range away {
		r.cell.Restart(i)
	}
	before := r.acked.Load()
	r.insist("a read after a disk was set back", func(ctx context.Context) error {
		e, err := r.place(lead).Get(ctx, hotCounter)
		if v, _ := strconv.ParseInt(string(e.Data), 10, 64); err == nil && v < before {
			r.fail("the disk of %s was set back: n%d reads %d after %d was acknowledged", id, lead, v, before)
		}
		return err
	})
	r.cell.Stop(old)
	r.succeed(old)
	r.awaitVote(lead, id)
	return true
}

// cloneMember starts a copy of a member's machine beside the member. Both would vote and
// acknowledge under one name. So the copy must stop, and the member must continue.
func (r *run) cloneMember(f Fault) bool {
	const host = "copy"
	id, peers := fmt.Sprint("n", f.Node), make(map[string]string)
	for i := range r.plan.Nodes {
		peers[fmt.Sprint("n", i)] = fmt.Sprintf("n%d:1", i)
	}
	r.mu.Lock()
	disk := r.seats[id].hooks.Disk.Copy()
	r.mu.Unlock()
	n, err := chubby.Open(chubby.Options{
		ID:               id,
		Cell:             "test",
		Listen:           host + ":1",
		Peers:            peers,
		Network:          r.net.Host(host),
		Hooks:            &hook.Hooks{Disk: disk},
		HeartbeatTimeout: r.plan.Heartbeat,
		SessionLease:     r.plan.Lease,
		GracePeriod:      r.plan.Grace,
	})
	if err != nil {
		r.fail("a copy of %s: %v", id, err)
		return false
	}
	defer n.Close()
	if !waitUntil(30*time.Second, func() bool { return isDone(n) }) {
		r.fail("a copy of %s runs beside it", id)
	} else if !errors.Is(n.Err(), chubby.ErrInUse) {
		r.fail("a copy of %s stopped with %v", id, n.Err())
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.settle())
	defer cancel()
	if _, err := r.place(f.Node).Set(ctx, "/cloned", nil); err != nil {
		r.fail("%s was copied, the copy has stopped, and %s takes no call: %v", id, id, err)
	}
	return true
}

// slowAllDisks makes each write to any disk take 1.5 s, as when cloud volumes run out of credits
// together. An election would fail on such disks, and a renewal needs no disk. So the Raft leader must
// stay, and holders on a member and on a remote client must keep their locks.
func (r *run) slowAllDisks(f Fault) bool {
	const takes = 1500 * time.Millisecond
	if r.plan.Witness {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	places := []int{f.Node, r.plan.Nodes}
	var held []context.Context
	for _, place := range places {
		// The plan's lease may be shorter than one write.
		s, err := r.place(place).NewSession(ctx, chubby.SessionOptions{Lease: defaultLease})
		if err != nil {
			return false
		}
		defer s.Close(ctx)
		l, err := s.Lock(ctx, fmt.Sprint("/slow/", place))
		if err != nil {
			return false
		}
		held = append(held, l.Context())
	}
	time.Sleep(f.For)
	r.slowDisks.Store(true)
	defer r.slowDisks.Store(false)
	for i := range r.plan.Nodes {
		r.cell.SlowDisk(i, takes)
	}
	time.Sleep(2 * defaultLease) // the callers keep the disks busy
	for i := range r.plan.Nodes {
		r.cell.SlowDisk(i, 0)
	}
	time.Sleep(takes) // until the last slow write has returned
	for i, place := range places {
		if held[i].Err() != nil {
			r.fail("all disks took %v, and the holder at %s had to stop: %v", takes, r.placeName(place), context.Cause(held[i]))
		}
	}
	return true
}
