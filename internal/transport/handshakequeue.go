package transport

import (
	"net"
	"runtime"
	"slices"
	"sync"
)

// handshakeQueue bounds how many TLS handshakes run at a time. When thousands of clients come back at once, all their handshakes
// together would end at the same time, and too late. A handshake that has a slot keeps it, because half a handshake is wasted work.
// Waiting hosts are served in turn, and the connections of one host in order.
//
// A host gets no more slots than are free. So one host has at most half of them, and there is always a slot for another host. Members
// come first, because without them the cell cannot answer anybody.
//
// A handshake mostly waits for the other side, and computes for half a millisecond. If hundreds computed at once, raft's goroutines
// would wait behind them for longer than a heartbeat may take, and the cell would elect again and again. So only a few compute at a time.
type handshakeQueue struct {
	computing chan struct{} // holds an element for each handshake that computes

	mu      sync.Mutex
	free    int                  // slots; members may make it negative
	taken   map[string]int       // by host
	members map[string]bool      // hosts of members
	lines   map[string][]*queued // by host, in the order in which they came
	hosts   []string             // the keys of lines, in the order of their turns
	all     int                  // callers in lines
}

// queued is a connection that waits for a slot.
type queued struct {
	turn chan bool // cap 1; false: there is no room to wait either
}

func newHandshakeQueue(slots int) *handshakeQueue {
	return &handshakeQueue{
		computing: make(chan struct{}, computeEach*runtime.GOMAXPROCS(0)),
		free:      slots, taken: make(map[string]int), members: make(map[string]bool), lines: make(map[string][]*queued),
	}
}

// know notes a host as that of a member: this node has dialled one there, or one has come from there and proved it.
func (r *handshakeQueue) know(host string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.members) == memberHandshakes { // they have moved again and again
		clear(r.members)
	}
	r.members[host] = true
}

// knows reports whether a host is that of a member.
func (r *handshakeQueue) knows(host string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.members[host]
}

// enter waits for a slot, until stop is closed. It reports whether there was one; leave gives it back. If there is no room to wait, the
// last of the host that has the most in line has to go.
func (r *handshakeQueue) enter(host string, full bool, stop <-chan struct{}) bool {
	r.mu.Lock()
	if r.members[host] && r.free > -memberHandshakes {
		r.take(host)
		r.mu.Unlock()
		return true
	}
	c := &queued{make(chan bool, 1)}
	if r.lines[host] == nil {
		r.hosts = append(r.hosts, host)
	}
	r.lines[host] = append(r.lines[host], c)
	r.all++
	r.serve()
	if r.all > 0 && (full || r.all > maxWaiting) {
		r.dismiss(host)
	}
	r.mu.Unlock()
	select {
	case ok := <-c.turn:
		return ok
	case <-stop:
		return false
	}
}

// leave gives a slot back.
func (r *handshakeQueue) leave(host string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.free++
	if r.taken[host]--; r.taken[host] == 0 {
		delete(r.taken, host)
	}
	r.serve()
}

// take is called with mu held.
func (r *handshakeQueue) take(host string) {
	r.free--
	r.taken[host]++
}

// serve gives the free slots to those whose turn it is. Who is passed over has a slot, so those are few. Called with mu held.
func (r *handshakeQueue) serve() {
	for passed := 0; r.free > 0 && passed < len(r.hosts); {
		host := r.hosts[0]
		r.hosts = r.hosts[1:]
		if r.taken[host] >= r.free {
			r.hosts = append(r.hosts, host)
			passed++
			continue
		}
		r.take(host)
		line := r.lines[host]
		line[0].turn <- true
		r.all--
		if r.lines[host] = line[1:]; len(line) > 1 {
			r.hosts = append(r.hosts, host)
		} else {
			delete(r.lines, host)
		}
	}
}

// dismiss sends the last one away of the host that has the most in line, which is that of the newcomer if others have no more. Called
// with mu held.
func (r *handshakeQueue) dismiss(newcomer string) {
	most := newcomer
	for host, line := range r.lines {
		if len(line) > len(r.lines[most]) {
			most = host
		}
	}
	line := r.lines[most]
	last := len(line) - 1
	line[last].turn <- false
	r.all--
	if r.lines[most] = line[:last]; last == 0 {
		delete(r.lines, most)
		r.hosts = slices.DeleteFunc(r.hosts, func(host string) bool { return host == most })
	}
}

// opened is a connection of which the first byte was read.
type opened struct {
	net.Conn
	first     []byte        // what of it is still to be given
	computing chan struct{} // during a handshake that must wait for its time to compute: see handshakeQueue
}

func (o *opened) Read(p []byte) (int, error) {
	if len(o.first) > 0 && len(p) > 0 {
		n := copy(p, o.first)
		o.first = o.first[n:]
		return n, nil
	}
	defer o.rest()()
	return o.Conn.Read(p)
}

func (o *opened) Write(p []byte) (int, error) {
	defer o.rest()()
	return o.Conn.Write(p)
}

// rest lets another handshake compute while the connection may wait for the other side.
func (o *opened) rest() (end func()) {
	if o.computing == nil {
		return func() {}
	}
	<-o.computing
	return o.resume
}

// resume waits until this handshake may compute, and then yields. Go runs a woken goroutine next, so without the yield one handshake
// would follow the other while raft waits.
func (o *opened) resume() {
	o.computing <- struct{}{}
	runtime.Gosched()
}
