package client

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/transport"
)

// A client that has lost all members is hardly the only one: the cell was away, and thousands come back at once. What keeps them waiting
// then is handshakes. To work again a client needs one member, so it dials one address first, whichever has its turn, and the others one
// by one if that takes long. At each it waits in line, and leaves when its turn has come at another one (transport.Turns). So a crowd costs
// one handshake each. The connections that a client needs for the next time follow when the crowd is over.

const (
	comeBackNext  = 2 * time.Second  // after which the next address is dialled beside the last
	comeBackLine  = 5 * time.Second  // the same where a machine has taken the connection: its line may be long, or the member hangs
	comeBackCrowd = 10 * time.Second // in which a client that works again dials no other address: the rest of the crowd comes first
	comeBackTime  = time.Minute      // in which the others follow, each at a time of its own
)

// queue waits until it is time to dial the address. It gives the attempts of which one is enough, to which this one belongs. done is to be
// called when it is over.
func (l *memberLink) queue() (turns *transport.Turns, done func()) {
	r := l.cell
	spread := rand.N(comeBackTime - comeBackCrowd)
	for {
		r.mu.Lock()
		linked := slices.ContainsFunc(r.mu.links, (*memberLink).open)
		settled := r.mu.home != nil && r.mu.inContact
		first := r.owner.Load() == nil // it asks all
		if !linked && !first {
			r.mu.cutOff = time.Now()
		}
		turns = new(transport.Turns)
		var until time.Time
		switch {
		case first:
		case settled:
			until = r.mu.cutOff.Add(comeBackCrowd + spread)
		case linked && r.mu.home == nil: // most addresses must lead to a cell that was restored
			until = r.mu.apart.Add(comeBackNext)
		case linked && !r.mu.silent: // to who waits for a cell leader as well, most likely
			until = r.mu.apart.Add(comeBackNext + spread/4)
		default:
			turns = &r.turns
			switch {
			case r.mu.dials == 0:
			case turns.Stand():
				until = r.mu.dialled.Add(comeBackLine)
			default:
				until = r.mu.dialled.Add(comeBackNext)
			}
		}
		wait, changed := time.Until(until), r.mu.changed
		l.later = linked && wait > 0
		if wait <= 0 || l.ctx.Err() != nil {
			r.mu.dials++
			r.mu.dialled = time.Now()
			r.mu.Unlock()
			return turns, func() {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.mu.dials--
			}
		}
		r.mu.Unlock()
		sleep(l.ctx, wait, changed)
	}
}
