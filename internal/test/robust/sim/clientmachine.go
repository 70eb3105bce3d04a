package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
)

// clientMachine is the network and the clock of a remote client. Its dials may be slow, and it can
// be suspended.
type clientMachine struct {
	*link
	clock.Clock
	dialTime  time.Duration
	suspended atomic.Int64

	mu struct {
		sync.Mutex
		lastHost   string // where the latest connection went
		frozenHost string // its member accepts this machine's connections, and never responds
		misses     int    // how many more dials a load balancer sends to frozenHost
	}
}

func (f *fleet) newClientMachine(id, host string, dialTime time.Duration) *clientMachine {
	return &clientMachine{
		link:     &link{fleet: f, replica: &replica{id: id, host: host}, host: f.net.Host(host)},
		Clock:    f.newClock(),
		dialTime: dialTime,
	}
}

func (m *clientMachine) Boot() time.Duration {
	return m.Clock.Boot() + time.Duration(m.suspended.Load())
}

// suspend does to the machine's clocks what a suspend does: Boot advances, and timers do not. No
// time passes for the cell.
func (m *clientMachine) suspend(d time.Duration) {
	m.fleet.logf("%s is suspended for %v", m.replica.id, d.Round(time.Millisecond))
	m.fleet.countEvent("client suspended")
	m.suspended.Add(int64(d))
}

// suspendAtRandom suspends the machine now and then, sometimes for longer than a lease.
func (m *clientMachine) suspendAtRandom(ctx context.Context, rng *rand.Rand) {
	for pause(ctx, upTo(rng, time.Minute)); ctx.Err() == nil; pause(ctx, upTo(rng, time.Minute)) {
		m.suspend(upTo(rng, 2*defaultLease))
	}
}

// latestMember returns the host to which the latest connection went.
func (m *clientMachine) latestMember() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.lastHost
}

// freezeMember makes a member look frozen to this machine alone, so the cell
// stays healthy in every topology. The next misses dials go to that member, whatever their address.
func (m *clientMachine) freezeMember(host string, misses int) {
	m.mu.Lock()
	m.mu.frozenHost, m.mu.misses = host, misses
	m.mu.Unlock()
	m.fleet.logf("%s looks frozen to %s, and gets its next %d dials", host, m.replica.id, misses)
	m.cutFrom(host)
}

func (m *clientMachine) cutFrom(hosts ...string) {
	for _, host := range hosts {
		m.fleet.net.Cut(m.replica.host, host)
		m.fleet.net.Cut(host, m.replica.host)
	}
}

func (m *clientMachine) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if pause(ctx, m.dialTime); ctx.Err() != nil {
		return nil, ctx.Err()
	}
	host, _, _ := net.SplitHostPort(addr)
	m.mu.Lock()
	frozen := m.mu.misses > 0 || host == m.mu.frozenHost
	m.mu.misses = max(m.mu.misses-1, 0)
	m.mu.Unlock()
	if frozen {
		conn, _ := net.Pipe()
		return conn, nil
	}
	conn, err := m.link.Dial(ctx, addr)
	if err == nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.mu.lastHost = host
	}
	return conn, err
}
