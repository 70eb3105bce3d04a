// Package poorlink imitates TCP on poor links: with delay, limited rates, long queues and lost packets.
// It works only inside testing/synctest, and starts no goroutine except through timers.
//
// Unlike in package memnet, all connections of a host share the queue of its uplink, and a connection
// can have megabytes in flight. There is no congestion control, slow start or limit on downlinks.
//
// The package imports only the standard library, so that a test can use it with any release of chubby.
package poorlink

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Rate is the speed of a link in bits per second.
type Rate int64

// The units of a Rate.
const (
	Kbit Rate = 1000
	Mbit Rate = 1000 * Kbit
)

// TimeFor returns how long the link needs to send so many bytes. It returns 0 if r is 0.
func (r Rate) TimeFor(bytes int) time.Duration {
	if r == 0 {
		return 0
	}
	return time.Duration(8 * float64(bytes) * float64(time.Second) / float64(r))
}

// Link says what happens to the packets that one host sends. The zero value is a perfect link.
type Link struct {
	Rate   Rate          // 0 means no limit
	Queue  time.Duration // connections wait while the link's queue is longer than this
	Jitter time.Duration // the most by which a packet is late at random
	Loss   float64       // the fraction of packets, from 0 to 1, that need a retransmission

	// MTUHole drops full packets. A connection delivers nothing from its first such packet on, until
	// the hole is gone.
	MTUHole bool
	// Down holds back all that the host sends or is sent, except for data that is already in flight.
	Down bool
}

// uplink is the state of one host's Link.
type uplink struct {
	Link
	emptyAt  time.Time // when the queue will be empty
	loseNext bool
}

// backlog returns how long a packet would now wait in the queue.
func (u *uplink) backlog() time.Duration { return max(0, time.Until(u.emptyAt)) }

// hostPair names two hosts in sorted order.
type hostPair [2]string

func pairHosts(a, b string) hostPair { return hostPair{min(a, b), max(a, b)} }

// Net is a network of named hosts. Its methods are safe for concurrent use, and also affect the
// connections that are already open.
type Net struct {
	mu               sync.Mutex // guards the fields below, and all uplinks and streams
	random           *rand.Rand
	defaultRoundTrip time.Duration
	roundTrips       map[hostPair]time.Duration // kept for the life of the Net
	uplinks          map[string]*uplink         // kept for the life of the Net
	listeners        map[address]*listener      // removed by listener.Close
	streams          []*stream                  // removed when both ends have closed
	bytesSent        int64
}

// New returns a network of perfect links with the given round trip. The seed decides which packets
// are lost or late.
func New(seed uint64, roundTrip time.Duration) *Net {
	return &Net{
		random:           rand.New(rand.NewPCG(seed, 0)),
		defaultRoundTrip: roundTrip,
		roundTrips:       make(map[hostPair]time.Duration),
		uplinks:          make(map[string]*uplink),
		listeners:        make(map[address]*listener),
	}
}

// SetDefaultRoundTrip sets the round trip between all hosts for which SetRoundTrip has set none.
func (n *Net) SetDefaultRoundTrip(roundTrip time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.defaultRoundTrip = roundTrip
}

// SetRoundTrip sets the round trip between two hosts. Each direction takes half of it.
func (n *Net) SetRoundTrip(a, b string, roundTrip time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.roundTrips[pairHosts(a, b)] = roundTrip
}

// SetLink replaces a host's link. Packets that are already in its queue keep their time of arrival.
func (n *Net) SetLink(host string, link Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ensureUplink(host).Link = link
	for _, s := range n.streams {
		s.send()
	}
}

// LoseNext makes the next packet of data that a host sends need a retransmission.
func (n *Net) LoseNext(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ensureUplink(host).loseNext = true
}

// Reset breaks all connections between two hosts, and drops their data in flight. Both ends notice at
// once, and can dial again.
func (n *Net) Reset(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.streams {
		if pairHosts(s.from.name, s.to.name) == pairHosts(a, b) {
			s.reset = true
			s.changed.Broadcast()
		}
	}
}

// BytesSent returns how much data all hosts have sent, without headers and retransmissions.
func (n *Net) BytesSent() int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.bytesSent
}

// ensureUplink returns a host's uplink, which it creates at first use. The caller holds n.mu.
func (n *Net) ensureUplink(host string) *uplink {
	if n.uplinks[host] == nil {
		n.uplinks[host] = new(uplink)
	}
	return n.uplinks[host]
}

// roundTrip returns the round trip between two hosts whose queues are empty. The caller holds n.mu.
func (n *Net) roundTrip(a, b Host) time.Duration {
	if roundTrip, ok := n.roundTrips[pairHosts(a.name, b.name)]; ok {
		return roundTrip
	}
	return n.defaultRoundTrip
}

// drawLoss decides whether a link loses one of so many packets. The caller holds n.mu.
func (n *Net) drawLoss(link *uplink, packets int) bool {
	return link.Loss > 0 && n.random.Float64() < float64(packets)*link.Loss
}

// removeStream forgets a stream whose ends are both closed. The caller holds n.mu.
func (n *Net) removeStream(s *stream) {
	n.streams = slices.DeleteFunc(n.streams, func(other *stream) bool { return other == s })
}
