package client

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/transport"
)

// A client that has lost all members is rarely alone: the cell was away, and thousands of clients
// reconnect at once. Handshakes are then the bottleneck. A client needs only one member to work
// again. So it dials one address first, and adds the others one by one if that takes long. At each
// member it waits in the handshake queue, and it leaves the other queues when one member begins
// (transport.Turns). So each client costs one handshake. It opens its other connections when the
// rush is over.

const (
	// nextAddrDelay is how long a dial runs before the next address is dialled as well.
	nextAddrDelay = 2 * time.Second
	// nextAddrDelayIfAccepted replaces nextAddrDelay if a machine has accepted the connection. Its
	// handshake queue may be long, or the member may hang.
	nextAddrDelayIfAccepted = 5 * time.Second
	// reconnectQuietTime is how long a client that works again dials no further address, so that
	// other clients get their first connection.
	reconnectQuietTime = 10 * time.Second
	// reconnectSpreadTime is the time within which the remaining addresses are dialled, each at a
	// random moment.
	reconnectSpreadTime = time.Minute
)

// awaitDialTurn waits until it is time to dial the address. It returns the race that the attempt
// joins. The caller calls done when the attempt is over.
func (l *memberLink) awaitDialTurn() (race *transport.Turns, done func()) {
	r := l.cell
	spread := rand.N(reconnectSpreadTime - reconnectQuietTime)
	for {
		r.mu.Lock()
		linked := slices.ContainsFunc(r.mu.links, (*memberLink).isConnected)
		settled := r.mu.home != nil && r.mu.inContact
		first := r.owner.Load() == nil // the Client is starting, and dials all addresses at once
		if !linked && !first {
			r.mu.disconnectedAt = time.Now()
		}
		race = new(transport.Turns)
		var until time.Time
		switch {
		case first:
		case settled:
			until = r.mu.disconnectedAt.Add(reconnectQuietTime + spread)
		// If the cell was restored, the Client needs most addresses to find that out.
		case linked && r.mu.home == nil:
			until = r.mu.homeChangedAt.Add(nextAddrDelay)
		// The home answers but has no cell leader. Other members most likely have none either.
		case linked && !r.mu.homeSilent:
			until = r.mu.homeChangedAt.Add(nextAddrDelay + spread/4)
		default:
			race = &r.reconnectRace
			switch {
			case r.mu.activeDials == 0:
			case race.HasConn():
				until = r.mu.lastDialAt.Add(nextAddrDelayIfAccepted)
			default:
				until = r.mu.lastDialAt.Add(nextAddrDelay)
			}
		}
		wait, changed := time.Until(until), r.mu.changed
		l.dialPostponed = linked && wait > 0
		if wait <= 0 || l.ctx.Err() != nil {
			r.mu.activeDials++
			r.mu.lastDialAt = time.Now()
			r.mu.Unlock()
			return race, func() {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.mu.activeDials--
			}
		}
		r.mu.Unlock()
		sleep(l.ctx, wait, changed)
	}
}
