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

// A trial is a course of events that no mixture of faults makes often enough. Each cell has one, when all its faults are over and
// its callers go on: so whatever goes wrong in it has no other cause, and its judge can be strict. At its end the cell is whole.
//
// It returns false if the moment that it waited for did not come.
var trials = map[Kind]func(*run, Fault) bool{
	NewVoter: (*run).dieBeforeVote,
	Rolling:  (*run).roll,
	Loggers:  (*run).hangLoggers,
	Names:    (*run).nameSlowly,
	Deploy:   (*run).deploy,
	Line:     (*run).cutLine,
	Narrow:   (*run).loseLarge,
	SetBack:  (*run).setBack,
	Clone:    (*run).clone,
	Silence:  (*run).fallSilent,
}

// members gives what a node knows of the others, by ID.
func members(n *chubby.Node) map[string]chubby.Member {
	all := make(map[string]chubby.Member)
	for _, m := range n.Status().Members {
		all[m.ID] = m
	}
	return all
}

// until looks every few milliseconds whether something is so, for d at most.
func until(d time.Duration, so func() bool) bool {
	for end := time.Now().Add(d); !so(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// dieBeforeVote has half of the voters die in the moment in which another member gets its vote. With it a majority is left that has
// a leader, and whoever waits for an answer of the dead must not wait for ever.
func (r *run) dieBeforeVote(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	node, comes := r.cell.Node(lead), (lead+1)%r.plan.Nodes
	id := fmt.Sprint("n", comes)
	r.cell.Crash(comes)
	r.succeed(comes) // and now the number of voters is even
	defer r.awaitVote(lead, id)
	if !until(r.plan.settle(), func() bool { return members(node)[id].WantsVote }) {
		return false
	}
	// The leader gives the vote after three heartbeats in which the member has kept up, and leads for less than one when it hears no
	// majority.
	time.Sleep(r.plan.Heartbeat*3 - f.For%(r.plan.Heartbeat/2))
	reads, stop := context.WithCancel(context.Background())
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop()
	for range 3 {
		readers.Go(func() {
			for ; reads.Err() == nil; pause(reads, time.Millisecond) {
				call, cancel := context.WithTimeout(reads, r.plan.Heartbeat)
				_, _ = node.Members(call) // which the leader answers when a majority has confirmed it
				cancel()
			}
		})
	}
	for i := range (r.plan.Nodes - 1) / 2 {
		dead := (comes + 1 + i) % r.plan.Nodes
		r.cell.Crash(dead)
		defer r.cell.Restart(dead)
	}
	if !until(r.plan.Heartbeat, func() bool { return members(node)[id].Voter }) || node.Status().Role != chubby.RoleLeader {
		return false
	}
	call, cancel := context.WithTimeout(context.Background(), 2*r.plan.settle())
	defer cancel()
	start := time.Now()
	if _, err := node.Get(call, account(0)); err != nil {
		r.fail("%s got its vote when others died, a majority is there, and n%d reads nothing for %v: %v", id, lead, time.Since(start), err)
	}
	return true
}

// roll replaces machines by others with empty disks, each when the cell says that this may be: the new member is ready, or the page of
// the cell says HEALTHY.
func (r *run) roll(f Fault) bool {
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

// hangLoggers has the loggers of all programs hang, as those do that write to a disk or a network that hangs. The cell elects another leader
// and answers, and a holder that waits for the end of its lock is told of it before somebody else has it.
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
	if _, err := c.Lock(ctx, path+"/short", chubby.MaxHold(100*time.Millisecond)); err != nil { // there is a line when it ends
		return false
	}
	var ids []string
	for i := range r.plan.Nodes {
		ids = append(ids, fmt.Sprint("n", i))
		r.net.Cut(host, ids[i])
		r.net.Cut(ids[i], host)
	}
	defer r.cell.Heal()
	end := r.mute(ids...)
	defer time.AfterFunc(time.Minute, end).Stop() // else who waits for a logger would never end
	old, closed := r.cell.Node(lead), make(chan struct{})
	defer func() {
		end()
		<-closed
		r.cell.Restart(lead)
	}()
	start := time.Now()
	go func() {
		defer close(closed)
		r.cell.Crash(lead) // which waits for the logger at last
	}()
	if !until(10*time.Second, func() bool { return isDone(old) }) {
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

// mute has loggers hang, until the function it returns is called: those of some nodes, and of all dialled clients.
func (r *run) mute(ids ...string) (end func()) {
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

// nameSlowly has the name service take 5 s for an answer, as one does whose first server is down. A client that is new finds the cell, and
// a member that starts again is soon back.
func (r *run) nameSlowly(f Fault) bool {
	const late = 5 * time.Second
	r.outside.names.Store(int64(late))
	defer r.outside.names.Store(0)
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

// deploy closes all members at the same moment and starts them again, one of them late. What their programs held is free as soon as there is
// a cell leader.
func (r *run) deploy(f Fault) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	path := func(i int) string { return fmt.Sprint("/deployed/", i) }
	for i := range r.plan.Nodes {
		if _, err := r.place(i).Lock(ctx, path(i)); err != nil {
			return false
		}
	}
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
		l, err := r.place((f.Node+1)%r.plan.Nodes).Lock(ctx, path(i))
		if took := time.Since(start); err != nil || took > bound {
			r.fail("all members were closed in good order, and all but n%d started again: a lock of n%d is shut for %v, bound %v: %v", f.Node, i, took, bound, err)
		}
		if err == nil {
			_ = l.Unlock(ctx) // nobody waits for it
		}
	}
	r.cell.Restart(f.Node)
	return r.plan.Lease > bound // else the locks would have been free soon in any case
}

// cutLine breaks the line between a member and the cell leader, which both reach the others. The member's program goes on.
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
	for errors.Is(err, chubby.ErrUncertain) { // a short lease was over before the two had found a way around
		_, err = r.place(far).Set(ctx, "/far", nil)
	}
	if took, bound := time.Since(start), 2*r.plan.settle(); err != nil || took > bound {
		r.fail("n%d and the cell leader n%d do not reach each other, and both reach others: a write took %v, bound %v: %v", far, lead, took, bound, err)
	}
	time.Sleep(2 * r.plan.Lease)
	// The way around takes ten heartbeats, and a third of the lease may have passed since the last KeepAlive; see docs/guarantees.md.
	if r.plan.Clocks != Wild && r.plan.Lease > max(r.plan.settle(), 15*r.plan.Heartbeat) && l.Context().Err() != nil {
		r.fail("n%d and the cell leader n%d do not reach each other, and both reach others: a lock is lost: %v", far, lead, context.Cause(l.Context()))
	}
	_ = l.Unlock(ctx) // it may be lost
	return true
}

// loseLarge has everything large vanish that the cell leader sends, as on a way with smaller packets of which nobody is told. Its
// heartbeats arrive. The others must not wait for it for ever.
func (r *run) loseLarge(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	name := fmt.Sprint("n", lead)
	r.outside.narrow.Store(&name)
	defer r.outside.narrow.Store(nil)
	patience := max(10*time.Second, 25*r.plan.Heartbeat) // of the cell leader with such a way, see docs/guarantees.md
	ctx, cancel := context.WithTimeout(context.Background(), patience+2*r.plan.settle())
	defer cancel()
	var large sync.WaitGroup
	large.Go(func() {
		_, _ = r.place(lead).Set(ctx, "/large", make([]byte, 20*narrowest)) // whatever becomes of it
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

// fallSilent has a member stand still that a client with a short lease talks to. The others are well, so the client keeps its lock.
func (r *run) fallSilent(f Fault) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes || r.plan.Clocks == Wild {
		return false
	}
	const host = "listener"
	home, lease := (lead+1+f.Node%(r.plan.Nodes-1))%r.plan.Nodes, max(5*r.plan.Heartbeat, 1500*time.Millisecond)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := r.dialWith(ctx, host, r.net.Host(host), 0, r.plan.Nodes, func(o *chubby.DialOptions) { o.SessionLease, o.CacheBytes = lease, 0 })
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
	time.Sleep(10 * time.Second) // in which it finds this home
	r.cell.Heal()
	l, err := c.Lock(ctx, "/silence")
	if err != nil {
		return false
	}
	time.Sleep(lease + f.For%lease)
	r.cell.Stall(home)
	time.Sleep(3 * lease)
	if err := l.Context().Err(); err != nil {
		r.fail("n%d fell silent, and the others are well: a client with a lease of %v lost its lock: %v", home, lease, context.Cause(l.Context()))
	}
	r.cell.Resume(home)
	return true
}

// setBack sets the disk of a member back to an older copy, after writes of which no more than a majority has heard. Such a disk must not
// vote: the cell leader and it would make a majority that has forgotten them.
func (r *run) setBack(f Fault) bool {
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
		r.growOnce(ctx, r.place(old))
	}
	r.cell.Stop(old)
	s.older.Store(copied)
	r.cell.Restart(old)
	if back := r.cell.Node(old); !until(10*time.Second, func() bool { return isDone(back) }) {
		r.fail("the disk of %s was set back to an older copy, and it goes on", id)
	}
	for _, i := range away {
		r.cell.Restart(i)
	}
	before := r.acked.Load()
	r.insist("a read after a disk was set back", func(ctx context.Context) error {
		e, err := r.place(lead).Get(ctx, hot)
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

// clone starts a copy of a member's machine beside it. The two would vote and acknowledge in one name; so the copy stops, and the member
// goes on.
func (r *run) clone(f Fault) bool {
	const host = "copy"
	id, peers := fmt.Sprint("n", f.Node), make(map[string]string)
	for i := range r.plan.Nodes {
		peers[fmt.Sprint("n", i)] = fmt.Sprintf("n%d:1", i)
	}
	r.mu.Lock()
	disk := r.seats[id].hooks.Disk.Copy()
	r.mu.Unlock()
	n, err := chubby.Open(chubby.Options{
		ID: id, Cell: "test", Listen: host + ":1", Peers: peers, Network: r.net.Host(host), Hooks: &hook.Hooks{Disk: disk},
		HeartbeatTimeout: r.plan.Heartbeat, SessionLease: r.plan.Lease, GracePeriod: r.plan.Grace,
	})
	if err != nil {
		r.fail("a copy of %s: %v", id, err)
		return false
	}
	defer n.Close()
	if !until(30*time.Second, func() bool { return isDone(n) }) {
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
