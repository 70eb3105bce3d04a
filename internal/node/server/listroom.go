package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

const (
	longList     = 4096                        // entries of a directory, above which lists of it are long
	maxListed    = 4 << 20                     // entries in the long lists of all clients; each takes some hundred bytes
	maxListWaits = 64                          // long lists of one client that wait for room
	longListTime = wire.CallTime - time.Second // for one that travels whole; a second later who asked would give up this member
	entryBytes   = 256                         // of contents take as much room as an entry
)

// longLists has room for the long lists that are on their way to clients, each for as long as its client takes to read it.
// A client may ask for a thousand at a time. Room that becomes free goes to the client that has the fewest lists, so nobody
// is kept waiting by how much another asks. A list that is larger than the room is alone in it.
type longLists struct {
	mu struct {
		sync.Mutex
		taken int                // entries
		by    map[string]*lister // who has a list or waits for room
	}
}

// lister is one client, however many streams it has.
type lister struct {
	has   int // lists
	waits []waitingList
}

// waitingList is a list that waits for room.
type waitingList struct {
	entries int
	given   chan struct{} // closed when there is room
}

func newLongLists() *longLists {
	l := new(longLists)
	l.mu.by = make(map[string]*lister)
	return l
}

// fits is called with mu held.
func (l *longLists) fits(entries int) bool {
	return l.mu.taken == 0 || l.mu.taken+entries <= maxListed
}

// enter waits for room until stop is closed, and reports whether there is some. leave gives it back.
func (l *longLists) enter(client string, entries int, stop <-chan struct{}) bool {
	l.mu.Lock()
	c := l.mu.by[client]
	if c == nil {
		c = new(lister)
		l.mu.by[client] = c
	}
	if l.fits(entries) {
		l.mu.taken += entries
		c.has++
		l.mu.Unlock()
		return true
	}
	if len(c.waits) >= maxListWaits {
		l.mu.Unlock()
		return false
	}
	w := waitingList{entries, make(chan struct{})}
	c.waits = append(c.waits, w)
	l.mu.Unlock()
	select {
	case <-w.given:
		return true
	case <-stop:
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(c.waits, w)
	if i < 0 {
		return true // it was given in this moment
	}
	c.waits = slices.Delete(c.waits, i, i+1)
	l.forget(client)
	return false
}

func (l *longLists) leave(client string, entries int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.taken -= entries
	l.mu.by[client].has--
	l.forget(client)
	for {
		var next *lister
		for _, c := range l.mu.by {
			if len(c.waits) > 0 && (next == nil || c.has < next.has) {
				next = c
			}
		}
		// Who has the fewest is not passed over for a smaller list, or a large one would wait for ever.
		if next == nil || !l.fits(next.waits[0].entries) {
			return
		}
		l.mu.taken += next.waits[0].entries
		next.has++
		close(next.waits[0].given)
		next.waits = slices.Delete(next.waits, 0, 1)
	}
}

// forget drops a client that has nothing and wants nothing. Called with mu held.
func (l *longLists) forget(client string) {
	if c := l.mu.by[client]; c.has == 0 && len(c.waits) == 0 {
		delete(l.mu.by, client)
	}
}

// longList gives the directory that a call wants to list whole, and how many entries it has, if that are many.
func (c *conn) longList(k wire.Kind, payload []byte) (dir string, entries int) {
	var q wire.Query
	switch k {
	case wire.KindQuery:
		q, _ = wire.ParseQuery(payload) // who answers it finds its faults
	case wire.KindPeek:
		p, _ := wire.ParsePeek(payload)
		q = p.Query
	}
	if q.Kind != wire.QueryList {
		return "", 0
	}
	select {
	case <-c.node.Running():
	default:
		return "", 0
	}
	e, _ := c.node.Root().Get(q.Path)
	if e.Stat.Children <= longList {
		return "", 0
	}
	return q.Path, e.Stat.Children
}

// makeRoom waits a while for room for a long list.
func (c *conn) makeRoom(ctx context.Context, dir string, entries int) error {
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	if !c.clients.lists.enter(c.who, entries, ctx.Done()) {
		return fmt.Errorf("%w: many lists as long as that of %s are under way; ask again, or make smaller directories", fault.ErrOverloaded, dir)
	}
	return nil
}

// sendLongList answers a call of an older release, which wants a long list whole. Its room is free again when the stream has
// taken the answer, when it breaks, when the client gives up, and in any case after longListTime.
func (c *conn) sendLongList(ctx context.Context, dir string, entries int, k wire.Kind, payload []byte, send func(context.Context, []byte) error) error {
	ctx, cancel := context.WithTimeout(ctx, longListTime)
	defer cancel()
	if err := c.makeRoom(ctx, dir, entries); err != nil {
		return err
	}
	defer c.clients.lists.leave(c.who, entries)
	b, err := c.answer(ctx, k, payload)
	if err != nil {
		return err
	}
	if err := send(ctx, b); err != nil {
		return fmt.Errorf("%w: the list of %s was not taken within %v: %w", fault.ErrOverloaded, dir, longListTime, err)
	}
	return nil
}
