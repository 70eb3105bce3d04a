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
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/test/inspect"
)

// This file has faults that involve other cells or extra clients, and faults in which two ordinary
// events overlap.

// runForeignCell runs the only node of another cell with the same name at the address of node i,
// which is down. No member or client of this cell may take that node for node i.
func (r *run) runForeignCell(i int, d time.Duration) bool {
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

// overtakeSnapshot delays a node's own snapshot until the node has got a newer one from the Raft
// leader. The node must then continue from the newer snapshot, without a restart.
func (r *run) overtakeSnapshot(f Fault) bool {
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
	go func() { written <- r.cell.Node(f.Node).Snapshot(ctx) }() // the snapshot fails if it is overtaken
	time.Sleep(f.For / 10)
	r.cell.Partition([]int{f.Node})
	for range overtakeWrites { // so that no log has the entries that the node lacks
		write, cancel := context.WithTimeout(ctx, time.Second)
		_, err := r.place((f.Node+1)%r.plan.Nodes).Set(write, "/overtake", make([]byte, logBytesMax/overtakeWrites))
		cancel()
		r.outcome(err)
		if err != nil {
			break
		}
	}
	for i := range r.plan.Nodes {
		if i != f.Node {
			_ = r.cell.Node(i).Snapshot(ctx) // only the leader's snapshot matters
			r.net.Reset(id, fmt.Sprint("n", i))
		}
	}
	r.cell.Heal()
	<-written
	// If the node was down, a later snapshot is the delayed one. The fault lasts until that
	// snapshot continues.
	s.linger.Store(false)
	waitUntil(time.Minute, func() bool { return !s.waits.Load() })
	time.Sleep(20 * time.Millisecond) // lets raft record the snapshot
	if now, newest := lastSnapshotIndex(r.cell.Node(f.Node)), s.newest.Swap(0); now < newest {
		r.fail("raft at %s went back from the snapshot of entry %d to that of %d", id, newest, now)
	}
	r.insist("a read at "+id+" after two snapshots at once", func(ctx context.Context) error {
		_, err := r.place(f.Node).Get(ctx, account(0))
		return err
	})
	return true
}

// delaySnapshot keeps a node's own snapshot from its disk until a newer state has come from the
// Raft leader, for at most 5 s.
func (r *run) delaySnapshot(s *seat) {
	s.waits.Store(true)
	defer s.waits.Store(false)
	for end, before := time.Now().Add(5*time.Second), s.taken.Load(); time.Now().Before(end); {
		came := s.taken.Load() != before
		time.Sleep(20 * time.Millisecond)
		if came {
			r.count("snapshot overtaken")
			s.newest.Store(lastSnapshotIndex(r.cell.Node(int(s.id[1] - '0'))))
			return
		}
	}
}

// lastSnapshotIndex returns the last entry of the newest snapshot that a node's raft knows.
func lastSnapshotIndex(n *chubby.Node) uint64 {
	index, _ := strconv.ParseUint(inspect.Part[*member.Node](n).Raft().Stats()["last_snapshot_index"], 10, 64)
	return index
}

const (
	logBytesMax    = 64 << 10 // Options.MaxLogBytes
	overtakeWrites = 80       // more than the number of entries that stay behind a snapshot
)

// killableNetwork is the network of a client whose machine can die silently.
type killableNetwork struct {
	chubby.Network
	dead atomic.Bool
}

func (m *killableNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if m.dead.Load() {
		return nil, errors.New("this machine is gone")
	}
	return m.Network.Dial(ctx, addr)
}

// killCachingClient kills a client that caches files that others write, while the cell has no other
// fault. The writers of these files wait for the end of the client's cache lease. No other call may
// wait, above all not an Unlock through the same node, or the next holder of that lock. One of the
// writers gives up, and its write must not take effect after its next write.
func (r *run) killCachingClient() {
	const soon = 500 * time.Millisecond
	lead, begun := r.leader(), r.begun.Load()
	if lead < 0 || r.underWay.Load() > 0 {
		return // an earlier fault is not over yet
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	follower, term := r.place((lead+1)%r.plan.Nodes), r.term()
	client, die, err := r.dialKillable(ctx)
	if err != nil {
		return
	}
	defer client.Close() // the client reaches no member by then
	defer die()
	const files = 8
	const abandoned = "/kept/abandoned"
	hot := func(i int) string { return fmt.Sprint("/kept/", i) }
	for i := range files {
		if _, err := follower.Set(ctx, hot(i), nil); err != nil {
			return
		}
		if _, err := client.Get(ctx, hot(i)); err != nil {
			return
		}
	}
	if _, err := client.Get(ctx, abandoned); !errors.Is(err, chubby.ErrNotFound) {
		return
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
			_ = l.Unlock(ctx) // the session may have ended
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
		time.Sleep(5 * time.Millisecond) // so that each write is forwarded in its own frame
	}
	start := time.Now()
	err = held.Unlock(ctx)
	took, g := time.Since(start), <-next
	r.abandonBlockedWrite(ctx, follower, abandoned, writers.Wait)
	if r.begun.Load() != begun || r.term() != term ||
		held.GoneReason() != nil && !errors.Is(held.GoneReason(), chubby.ErrNotHeld) {
		return // there was other trouble
	}
	if handed := g.at.Sub(start); err != nil || g.err != nil || max(took, handed) > soon {
		r.fail("beside writes that wait for a dead client, Unlock took %v (%v), "+
			"and the next holder had the lock after %v (%v)",
			took, err, handed, g.err)
	}
	r.count("caching client lost")
}

// dialKillable returns a caching client on a machine of its own, and a function that kills that
// machine silently.
func (r *run) dialKillable(ctx context.Context) (c *chubby.Client, die func(), err error) {
	const host = "mortal"
	network := &killableNetwork{Network: r.net.Host(host)}
	c, err = r.dial(ctx, host, network, 0, r.plan.Nodes)
	return c, func() {
		network.dead.Store(true)
		for i := range r.plan.Nodes {
			r.net.Forget(host, fmt.Sprint("n", i))
		}
	}, err
}

// dial returns a client on a machine of its own. The client knows the addresses of n members,
// beginning with number first.
func (r *run) dial(ctx context.Context, host string, network chubby.Network, first, n int) (*chubby.Client, error) {
	return r.dialWith(ctx, host, network, first, n, func(*chubby.DialOptions) {})
}

func (r *run) dialWith(
	ctx context.Context, host string, network chubby.Network, first, n int, change func(*chubby.DialOptions),
) (*chubby.Client, error) {
	r.net.Roam(host)
	addrs := make([]string, n)
	for i := range addrs {
		addrs[i] = fmt.Sprintf("n%d:1", first+i)
	}
	o := chubby.DialOptions{Addrs: addrs, Cell: "test", Network: network, CacheBytes: 1 << 20, SessionLease: r.plan.Lease}
	change(&o)
	return chubby.Dial(ctx, o)
}

// overloadNewHome makes a client lose its home member while all members are overloaded by other
// clients' writes, which wait for stalled disks. The client's waiting Lock and its watches must
// continue.
func (r *run) overloadNewHome(f Fault) bool {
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
		ends("Lock", err)
		if err == nil {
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
	var others []*chubby.Client // a remote client for each member
	for i := range r.plan.Nodes {
		c, err := r.dial(ctx, "filler", r.net.Host("filler"), i, 1)
		if err != nil {
			continue
		}
		defer c.Close()
		if _, err := c.Set(ctx, fullFile, nil); err == nil { // the client has a session now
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
