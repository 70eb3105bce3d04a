package transport

import (
	"net"
	"runtime"
	"slices"
	"sync"
)

// handshakeQueue bounds how many TLS handshakes run at a time. If thousands of clients reconnected
// and all their handshakes ran together, all would finish at the same time, and too late. A
// handshake that has a slot keeps it, because half a handshake is wasted work. Waiting hosts are
// served in turn, and the connections of one host in order.
//
// A host gets no more slots than are free. So one host has at most half of them, and there is
// always a slot for another host. Members come first, because without them the cell cannot answer
// anybody.
//
// A handshake mostly waits for the other side, and computes for half a millisecond. If hundreds
// computed at once, raft's goroutines would wait behind them for longer than a heartbeat may take,
// and the cell would hold one election after another. So only a few compute at a time.
type handshakeQueue struct {
	cpuSlots chan struct{} // semaphore for the handshakes that use the CPU

	mu           sync.Mutex
	freeSlots    int                           // free slots; members may make the number negative
	slotsByHost  map[string]int                // slots in use, by host
	memberHosts  map[string]bool               // hosts on which members run
	waiters      map[string][]*handshakeWaiter // waiting connections by host, in order of arrival
	waitingHosts []string                      // hosts with waiting connections, in round-robin order
	numWaiters   int                           // number of waiting connections of all hosts
}

// handshakeWaiter is a connection that waits for a handshake slot.
type handshakeWaiter struct {
	granted chan bool // receives true with a slot, or false if the queue is full; capacity 1
}

func newHandshakeQueue(slots int) *handshakeQueue {
	return &handshakeQueue{
		cpuSlots:    make(chan struct{}, handshakesPerCPU*runtime.GOMAXPROCS(0)),
		freeSlots:   slots,
		slotsByHost: make(map[string]int),
		memberHosts: make(map[string]bool),
		waiters:     make(map[string][]*handshakeWaiter),
	}
}

// addMemberHost records that a member runs on host: this node has dialled a member there, or a
// member from there has proved its identity.
func (r *handshakeQueue) addMemberHost(host string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// So many hosts mean that members have moved often, and most entries are stale.
	if len(r.memberHosts) == extraMemberHandshakes {
		clear(r.memberHosts)
	}
	r.memberHosts[host] = true
}

// isMemberHost reports whether a member is known to run on host.
func (r *handshakeQueue) isMemberHost(host string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.memberHosts[host]
}

// acquire waits for a slot until stop is closed, and reports whether it got one. release gives the
// slot back. If the queue is too long or full is set, the newest connection of the host with the
// most waiting connections is refused.
func (r *handshakeQueue) acquire(host string, full bool, stop <-chan struct{}) bool {
	r.mu.Lock()
	if r.memberHosts[host] && r.freeSlots > -extraMemberHandshakes {
		r.takeSlot(host)
		r.mu.Unlock()
		return true
	}
	c := &handshakeWaiter{make(chan bool, 1)}
	if r.waiters[host] == nil {
		r.waitingHosts = append(r.waitingHosts, host)
	}
	r.waiters[host] = append(r.waiters[host], c)
	r.numWaiters++
	r.grantSlots()
	if r.numWaiters > 0 && (full || r.numWaiters > maxQueuedHandshakes) {
		r.refuseNewest(host)
	}
	r.mu.Unlock()
	select {
	case ok := <-c.granted:
		return ok
	case <-stop:
		return false
	}
}

// release gives a handshake slot back.
func (r *handshakeQueue) release(host string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.freeSlots++
	r.slotsByHost[host]--
	if r.slotsByHost[host] == 0 {
		delete(r.slotsByHost, host)
	}
	r.grantSlots()
}

// takeSlot counts one more slot as used by host. The caller holds r.mu.
func (r *handshakeQueue) takeSlot(host string) {
	r.freeSlots--
	r.slotsByHost[host]++
}

// grantSlots gives the free slots to the waiting hosts in turn. It skips only hosts that have a
// slot already, so it skips few. The caller holds r.mu.
func (r *handshakeQueue) grantSlots() {
	for skipped := 0; r.freeSlots > 0 && skipped < len(r.waitingHosts); {
		host := r.waitingHosts[0]
		r.waitingHosts = r.waitingHosts[1:]
		if r.slotsByHost[host] >= r.freeSlots {
			r.waitingHosts = append(r.waitingHosts, host)
			skipped++
			continue
		}
		r.takeSlot(host)
		queue := r.waiters[host]
		queue[0].granted <- true
		r.numWaiters--
		r.waiters[host] = queue[1:]
		if len(queue) > 1 {
			r.waitingHosts = append(r.waitingHosts, host)
		} else {
			delete(r.waiters, host)
		}
	}
}

// refuseNewest refuses the newest waiting connection of the host with the most waiting connections.
// In a tie that is the host newcomer. The caller holds r.mu.
func (r *handshakeQueue) refuseNewest(newcomer string) {
	busiest := newcomer
	for host, queue := range r.waiters {
		if len(queue) > len(r.waiters[busiest]) {
			busiest = host
		}
	}
	queue := r.waiters[busiest]
	last := len(queue) - 1
	queue[last].granted <- false
	r.numWaiters--
	r.waiters[busiest] = queue[:last]
	if last == 0 {
		delete(r.waiters, busiest)
		r.waitingHosts = slices.DeleteFunc(r.waitingHosts, func(host string) bool { return host == busiest })
	}
}

// handshakeConn is an accepted connection during its handshake. It replays the first byte, which
// was read already, and gives up its CPU slot while it reads or writes.
type handshakeConn struct {
	net.Conn
	readAhead []byte        // the bytes that were read ahead and are still to be replayed
	cpuSlots  chan struct{} // handshakeQueue.cpuSlots during a throttled handshake, else nil
}

func (o *handshakeConn) Read(p []byte) (int, error) {
	if len(o.readAhead) > 0 && len(p) > 0 {
		n := copy(p, o.readAhead)
		o.readAhead = o.readAhead[n:]
		return n, nil
	}
	defer o.releaseCPU()()
	return o.Conn.Read(p)
}

func (o *handshakeConn) Write(p []byte) (int, error) {
	defer o.releaseCPU()()
	return o.Conn.Write(p)
}

// releaseCPU lets another handshake compute while this one may wait for the network. The returned
// function takes a CPU slot again.
func (o *handshakeConn) releaseCPU() (reacquire func()) {
	if o.cpuSlots == nil {
		return func() {}
	}
	<-o.cpuSlots
	return o.acquireCPU
}

// acquireCPU waits until this handshake may compute, and then yields. Go runs a woken goroutine
// next, so without the yield one handshake would follow the other while raft waits.
func (o *handshakeConn) acquireCPU() {
	o.cpuSlots <- struct{}{}
	runtime.Gosched()
}
