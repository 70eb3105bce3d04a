package pace

import (
	"fmt"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// overload tells a burst, which passes, from more calls than the cell can carry, which do not. A burst may wait. If the others
// were let in too, each would wait longer than its caller does, and the cell would work for nobody. So where more wait
// than the cell does in a moment, the next is refused, and at once, while its caller can still do something else.
//
// What counts is the work ahead and not the time that has passed: while a new leader is being found nothing moves, and
// who waits then is served soon after. It belongs to one queue and is guarded by what guards that.
type overload struct {
	since  time.Time     // the queue is long from then on; zero = it is not
	took   time.Duration // from then until a call was last served
	served int           // in that time

	// What was served in a second when the queue was long last, and until when that tells something. Had it forgotten, the
	// calls of an overload that wait in vain would leave together, and as many as in the beginning take their place.
	known int
	until time.Time
}

const (
	overloadMin   = 1024                   // a shorter queue refuses nobody, however slow the cell is
	overloadMax   = 5 * overloadMin        // how long it may grow while its pace is not known
	overloadWait  = 250 * time.Millisecond // worth of work may wait, once it is
	overloadLook  = 100 * time.Millisecond // tell the pace
	overloadPause = 500 * time.Millisecond // without an answer are no pace but a change of leader or the like
	overloadSpan  = time.Second            // is how far back the pace looks, at most
	overloadKnown = 10 * time.Second       // it is worth something for the next long queue
)

// full reports whether one more call is too many behind those that wait.
func (c *overload) full(waiting int) bool {
	switch {
	case waiting < overloadMin/2:
		if !c.since.IsZero() {
			c.rest()
		}
		return false
	case waiting < overloadMin:
		return false
	case c.since.IsZero():
		c.since = time.Now()
		if c.since.After(c.until) {
			c.known = overloadMax
		}
	}
	if c.took < overloadLook {
		return waiting >= c.known
	}
	return time.Duration(waiting)*c.took > overloadWait*time.Duration(c.served)
}

// rest notes that the queue is short.
func (c *overload) rest() {
	if c.took >= overloadLook {
		perSecond := int(int64(c.served) * int64(time.Second) / int64(c.took))
		c.known, c.until = min(max(perSecond, overloadMin), overloadMax), time.Now().Add(overloadKnown)
	}
	c.since, c.took, c.served = time.Time{}, 0, 0
}

// serve notes that the cell has taken up n of those that waited.
func (c *overload) serve(n int) {
	if c.since.IsZero() {
		return
	}
	took := time.Since(c.since)
	if pause := took - c.took; pause > overloadPause {
		c.since = c.since.Add(pause)
		return
	}
	c.took, c.served = took, c.served+n
	if took > overloadSpan {
		c.since, c.took, c.served = c.since.Add(took/2), took-took/2, c.served/2
	}
}

// Calls are those that are on their way, wherever they wait: of all callers on a Node, dialled Clients' included, or of all
// on a dialled Client.
type Calls struct {
	mu struct {
		sync.Mutex
		running  int
		overload overload
		busy     uint64    // calls that were refused at once
		share    float64   // of a dialled Client: how many its member seems to take; 0 = it has refused nothing lately
		refused  time.Time // when it did last
	}
}

const (
	shareMin    = 32      // a Client may always try so many, so that one that comes last gets its share too
	shareGrowth = 1. / 16 // for each call that was answered: so many ask whether there is more room
)

// errBusy is made once: under overload nearly every call ends with it.
var errBusy = fmt.Errorf("%w: more calls wait here than the cell keeps up with", fault.ErrOverloaded)

// Begin counts one more, or refuses it. It comes before the call waits for anything, so that a refusal comes at once.
func (c *Calls) Begin() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.overload.full(c.mu.running) {
		c.mu.busy++
		return errBusy
	}
	if c.mu.share > 0 && float64(c.mu.running) >= c.mu.share {
		if time.Since(c.mu.refused) < overloadSpan {
			c.mu.busy++
			return errBusy
		}
		c.mu.share = 0
	}
	c.mu.running++
	return nil
}

// Busy gives how many Begin has refused.
func (c *Calls) Busy() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.busy
}

// Serve notes that the cell has answered one. A call that was given up leaves too, but is none of the cell's work.
func (c *Calls) Serve() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.overload.serve(1)
	if c.mu.share > 0 {
		c.mu.share += shareGrowth
	}
}

// Refuse notes that the member refused one that is still counted. It takes what else is on its way, or will refuse that
// too. To ask it each time would cost it more than the calls that it carries out.
func (c *Calls) Refuse() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.share, c.mu.refused = float64(max(c.mu.running-1, shareMin)), time.Now()
}

// End counts one less, however it ended.
func (c *Calls) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.running--
}
