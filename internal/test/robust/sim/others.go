package sim

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/node/member"
)

// Faults that come from somebody beside the cell and its callers, or from two things that each are in order.

// usurp has the only node of another cell, with the same name, listen at the address of node i, which is down. Nobody who
// belongs to this cell may take that one for it.
func (r *run) usurp(i int, d time.Duration) bool {
	id := fmt.Sprint("n", i)
	other, err := chubby.Open(chubby.Options{ID: "other", Cell: "test", Listen: id + ":1", Network: r.net.Host(id)})
	if err != nil {
		r.fail("another cell at the address of %s: %v", id, err)
		return false
	}
	ctx := context.Background()
	for i := range filePaths {
		if _, err := other.Set(ctx, fmt.Sprint("/file/", i), []byte("of another cell")); err != nil {
			r.fail("another cell: %v", err)
		}
	}
	before := other.Status()
	time.Sleep(d)
	after := other.Status()
	if after.Revision != before.Revision || after.Sessions != before.Sessions || len(after.Members) != 1 {
		r.fail("somebody took another cell for this one: it was %+v, and is %+v", before, after)
	}
	if err := other.Close(); err != nil {
		r.fail("another cell: %v", err)
	}
	return true
}

// overtake has a node hold up a snapshot of its own until it has got a newer one from the cell leader. Then it must go on from
// that one, by itself: nobody starts it again.
func (r *run) overtake(f Fault) bool {
	defer r.alone()()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	id := fmt.Sprint("n", f.Node)
	r.mu.Lock()
	s := r.seats[id]
	r.mu.Unlock()
	s.linger.Store(true)
	defer s.linger.Store(false)
	written := make(chan error, 1)
	go func() { written <- r.cell.Node(f.Node).Snapshot(ctx) }() // which fails if it is overtaken
	time.Sleep(f.For / 10)
	r.cell.Partition([]int{f.Node})
	for range overtakeWrites { // so that what the node lacks is in no log
		write, cancel := context.WithTimeout(ctx, time.Second)
		_, err := r.place((f.Node+1)%r.plan.Nodes).Set(write, "/overtake", make([]byte, logMost/overtakeWrites))
		cancel()
		if r.outcome(err); err != nil {
			break
		}
	}
	for i := range r.plan.Nodes {
		if i != f.Node {
			_ = r.cell.Node(i).Snapshot(ctx) // it need not be the leader's
			r.net.Reset(id, fmt.Sprint("n", i))
		}
	}
	r.cell.Heal()
	<-written
	time.Sleep(20 * time.Millisecond) // in which raft notes it
	if now, newest := covered(r.cell.Node(f.Node)), s.newest.Swap(0); now < newest {
		r.fail("raft at %s went back from the snapshot of entry %d to that of %d", id, newest, now)
	}
	r.insist("a read at "+id+" after two snapshots at once", func(ctx context.Context) error {
		_, err := r.place(f.Node).Get(ctx, account(0))
		return err
	})
	return true
}

// holdUp keeps a node's own snapshot from its disk until a newer state has come from the cell leader, or does not seem to come.
func (r *run) holdUp(s *seat) {
	for end, before := time.Now().Add(5*time.Second), s.taken.Load(); time.Now().Before(end); {
		came := s.taken.Load() != before
		time.Sleep(20 * time.Millisecond)
		if came {
			r.count("snapshot overtaken")
			s.newest.Store(covered(r.cell.Node(int(s.id[1] - '0'))))
			return
		}
	}
}

// covered is the last entry of the newest snapshot that a node's raft knows of.
func covered(n *chubby.Node) uint64 {
	index, _ := strconv.ParseUint(hook.Part[*member.Node](n).Raft().Stats()["last_snapshot_index"], 10, 64)
	return index
}

const (
	logMost        = 64 << 10 // Options.MaxLogBytes
	overtakeWrites = 80       // more than entries stay behind a snapshot
)

// mortal is the network of a client that can die without a word.
type mortal struct {
	chubby.Network
	dead atomic.Bool
}

func (m *mortal) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if m.dead.Load() {
		return nil, errors.New("this machine is gone")
	}
	return m.Network.Dial(ctx, addr)
}

// abandon lets a client die that caches what others write, while the cell has no other trouble. Who writes that waits for the
// client's lease to end. Nobody else does: least of all who gives a lock back, and who waits for it, through the same node.
func (r *run) abandon() {
	const soon = 500 * time.Millisecond
	lead, begun := r.leader(), r.begun.Load()
	if lead < 0 || r.underWay.Load() > 0 {
		return // what began before the calm is not over yet
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	follower, term := r.place((lead+1)%r.plan.Nodes), r.term()
	client, die, err := r.dialMortal(ctx)
	if err != nil {
		return
	}
	defer client.Close() // it has nobody left to tell
	defer die()
	const files = 8
	hot := func(i int) string { return fmt.Sprint("/kept/", i) }
	for i := range files {
		if _, err := follower.Set(ctx, hot(i), nil); err != nil {
			return
		}
		if _, err := client.Get(ctx, hot(i)); err != nil {
			return
		}
	}
	held, err := follower.Lock(ctx, "/handed/over")
	if err != nil {
		return
	}
	type grant struct {
		at  time.Time
		err error
	}
	next := make(chan grant, 1)
	go func() {
		l, err := r.place(lead).Lock(ctx, "/handed/over")
		g := grant{time.Now(), err}
		if err == nil {
			_ = l.Unlock(ctx) // its session may end by then
		}
		next <- g
	}()
	time.Sleep(100 * time.Millisecond)
	die()
	var writers sync.WaitGroup
	for i := range files {
		writers.Go(func() {
			_, err := follower.Set(ctx, hot(i), []byte("new"))
			r.outcome(err)
		})
		time.Sleep(5 * time.Millisecond) // each goes alone
	}
	start := time.Now()
	err = held.Unlock(ctx)
	took, g := time.Since(start), <-next
	writers.Wait()
	if r.begun.Load() != begun || r.term() != term || held.GoneReason() != nil && !errors.Is(held.GoneReason(), chubby.ErrNotHeld) {
		return // there was other trouble
	}
	if handed := g.at.Sub(start); err != nil || g.err != nil || max(took, handed) > soon {
		r.fail("beside writes that wait for a dead client, Unlock took %v (%v), and the next holder had the lock after %v (%v)", took, err, handed, g.err)
	}
	r.count("caching client lost")
}

// dialMortal gives a client of its own machine, which caches, and what ends that machine without a word to anybody.
func (r *run) dialMortal(ctx context.Context) (c *chubby.Client, die func(), err error) {
	const host = "mortal"
	network := &mortal{Network: r.net.Host(host)}
	c, err = r.dial(ctx, host, network, 0, r.plan.Nodes)
	return c, func() {
		network.dead.Store(true)
		for i := range r.plan.Nodes {
			r.net.Forget(host, fmt.Sprint("n", i))
		}
	}, err
}

// dial gives a client on a machine of its own, which knows the members from first on, as many as n.
func (r *run) dial(ctx context.Context, host string, network chubby.Network, first, n int) (*chubby.Client, error) {
	return r.dialWith(ctx, host, network, first, n, func(*chubby.DialOptions) {})
}

func (r *run) dialWith(ctx context.Context, host string, network chubby.Network, first, n int, change func(*chubby.DialOptions)) (*chubby.Client, error) {
	r.net.Roam(host)
	addrs := make([]string, n)
	for i := range addrs {
		addrs[i] = fmt.Sprintf("n%d:1", first+i)
	}
	o := chubby.DialOptions{Addrs: addrs, Cell: "test", Network: network, CacheBytes: 1 << 20, SessionLease: r.plan.Lease}
	change(&o)
	return chubby.Dial(ctx, o)
}

// fill has a client lose its home while no member has a place for its calls: other clients' writes, which wait for disks, have
// them all. What it waits for and what it watches goes on all the same.
func (r *run) fill(f Fault) bool {
	defer r.alone()()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	held, err := r.place(f.Node).Lock(ctx, fullLock)
	if err != nil {
		return false
	}
	defer held.Unlock(ctx)
	const host = "mover"
	c, err := r.dial(ctx, host, r.net.Host(host), 0, r.plan.Nodes)
	if err != nil {
		return false
	}
	defer c.Close()
	var waits, fillers sync.WaitGroup
	var begun atomic.Bool
	loops, stop := context.WithCancel(ctx)
	ends := func(what string, err error) {
		if errors.Is(err, chubby.ErrOverloaded) && begun.Load() {
			r.fail("%s, which had begun, ended for want of a place at the client's new home: %v", what, err)
		}
	}
	waits.Go(func() {
		l, err := c.Lock(ctx, fullLock)
		if ends("Lock", err); err == nil {
			_ = l.Unlock(ctx) // its session may have ended
		}
	})
	events, observes := c.Watch(loops, fullLock, chubby.WatchOptions{}), make(chan struct{}, 16)
	waits.Go(func() {
		for _, err := range events {
			ends("Watch", err)
		}
	})
	waits.Go(func() {
		for _, err := range c.ObserveLeader(loops, fullLock) {
			ends("ObserveLeader", err)
			observes <- struct{}{}
		}
	})
	var others []*chubby.Client // one for each member
	for i := range r.plan.Nodes {
		c, err := r.dial(ctx, "filler", r.net.Host("filler"), i, 1)
		if err != nil {
			continue
		}
		defer c.Close()
		if _, err := c.Set(ctx, fullFile, nil); err == nil { // it has a session now
			others = append(others, c)
		}
	}
	time.Sleep(100 * time.Millisecond)
	info, err := r.place(f.Node).LockInfo(ctx, fullLock)
	begun.Store(err == nil && info.Waiters == 1 && len(observes) > 0)
	for i := range r.plan.Nodes {
		r.cell.StallDisk(i)
	}
	for _, c := range others {
		for range 2 * placesMost {
			fillers.Go(func() {
				_, err := c.Set(ctx, fullFile, nil)
				r.outcome(err)
			})
		}
	}
	time.Sleep(20 * time.Millisecond)
	for i := range r.plan.Nodes {
		r.net.Reset(host, fmt.Sprint("n", i))
	}
	time.Sleep(100 * time.Millisecond)
	soon, done := context.WithTimeout(ctx, 100*time.Millisecond)
	if _, err := c.List(soon, "/full"); errors.Is(err, chubby.ErrOverloaded) && begun.Load() {
		r.count("new home without a place")
	}
	done()
	for i := range r.plan.Nodes {
		r.cell.Resume(i)
	}
	fillers.Wait()
	_ = held.Unlock(ctx) // its session may have ended
	time.Sleep(100 * time.Millisecond)
	stop()
	waits.Wait()
	return true
}

const (
	fullLock = "/full/lock"
	fullFile = "/full/file"
)
