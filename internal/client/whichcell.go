package client

import (
	"errors"
	"fmt"
	"strings"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// An address is no proof of who answers there: pods, containers and DNS names change hands, and a node of another cell may
// have the same cell name and the same secret, as copied configurations do. So a Client belongs to one cell by its id, and
// Cell.follow alone changes that.
//
// Why no Client is ever in two cells:
//
//   - Whatever it asks, it asks members of its cell: home is one of them, and so is whom a cache asks.
//   - A cell becomes the Client's when a majority of its addresses lead there at one time. Each address has one stream at a
//     time, and a process belongs to one cell for as long as it runs, so what the member said when the stream was opened
//     holds for as long as the stream does. Two majorities have an address in common: there are never two such cells. Whose
//     addresses were resolved anew, or point elsewhere, tells so by a new stream, and counts as often as any other.
//   - Afterwards another cell takes its place only if it has such a majority too, and a greater epoch. That is what Restore
//     and Recover give, so the Client follows its cell there; and it never goes back, to members that were lost then and have
//     come back since, or to whoever else is older.
//   - Before the first call to the next cell, all streams to the last one are closed and all sessions have ended, with their
//     locks. One goroutine does all of that: Dial's, and then steer, which alone makes a member home.
//
// A cell of two nodes and a witness goes on when one of them is lost. Then half of the addresses are enough, if a majority of the cell
// says that the others are those of its members (memberLink.of): whoever comes back there belongs to it.
//
// Addresses are counted, not members: two names of one machine count twice, wherever they lead.
//
// Which addresses count changes with the cell's members (learn). Those that the Client was given count, and those that a member of
// its cell names. One that it was given, that the cell does not name and that leads nowhere does not count until it leads somewhere
// again: that machine was replaced. So what the cell is now has the majority, not what it was when somebody wrote the list. While the
// Client belongs to no cell yet, it believes a member that names others only if no address leads to another cell, and goes there when
// most of those that the member names lead there too. A list of which only strangers are left leads to the strangers.
//
// It costs that a Client with three addresses does not follow a cell that was recovered on one member until a second one
// has joined it. A new Client would have to wait for that too.

// cellIdentity names the cell to which a member belongs.
type cellIdentity struct {
	epoch uint64      // 0 = none
	id    wire.CellID // zero: the member's release does not tell it
}

// fits reports whether two members may belong to one cell. Two cells whose epochs are equal were founded in the same
// millisecond.
func (a cellIdentity) fits(b cellIdentity) bool {
	return a.epoch == b.epoch && (a.id == b.id || a.id == wire.CellID{} || b.id == wire.CellID{})
}

func (a cellIdentity) String() string {
	if a.id == (wire.CellID{}) {
		return fmt.Sprintf("a cell of epoch %d", a.epoch)
	}
	return fmt.Sprintf("cell %x of epoch %d", a.id, a.epoch)
}

// majority is how many addresses must lead to a cell. Called with mu held.
func (r *Cell) majority() int { return r.counted()/2 + 1 }

// counted is how many addresses count. Called with mu held.
func (r *Cell) counted() (n int) {
	for _, l := range r.mu.links {
		if !l.past || l.open() {
			n++
		}
	}
	return n
}

// poll gives the cell to which most addresses lead, and how many do. Called with mu held.
func (r *Cell) poll() (most cellIdentity, votes int) {
	for _, l := range r.mu.links {
		if !l.open() {
			continue
		}
		n := 0
		for _, other := range r.mu.links {
			if other.open() && other.conn.cell.fits(l.conn.cell) {
				n++
			}
		}
		if n > votes || n == votes && most.id == (wire.CellID{}) {
			most, votes = l.conn.cell, n
		}
	}
	vouched := 0
	for _, l := range r.mu.links {
		if !l.open() && !l.past && l.of.epoch != 0 && l.of.fits(most) {
			vouched++
		}
	}
	if all := r.counted(); 2*votes == all && votes+vouched == all {
		votes++
	}
	return most, votes
}

// follow has the Client belong to the cell to which a majority of its addresses lead, unless that is an older one than its
// own. Only one goroutine at a time may call it, the one that makes members home.
func (r *Cell) follow() {
	r.mu.Lock()
	old := r.mu.cell
	next, votes := r.poll()
	switch {
	case votes < r.majority(), next.epoch < old.epoch, next.epoch == old.epoch && (next.id == wire.CellID{} || old.id != wire.CellID{}):
		r.mu.Unlock()
		r.warn()
		return
	case next.epoch == old.epoch: // a member of a newer release tells its id as well
		r.mu.cell = next
		r.mu.Unlock()
		return
	}
	stale := r.members()
	r.mu.cell = cellIdentity{} // so nobody is asked meanwhile
	r.vacate()
	r.change()
	r.mu.Unlock()
	for _, c := range stale {
		c.stream.Fail(errLeft)
	}
	if old.epoch != 0 {
		r.opts.Logger.Warn("the cell begins anew; sessions end", "cell", next, "before", old)
	}
	r.beginAnew(next.epoch)
	r.mu.Lock()
	r.mu.cell = next
	r.gather()
	r.change()
	r.mu.Unlock()
	r.warn()
}

// errLeft means that a member is of the cell in which the Client was before.
var errLeft = errors.New("the client's cell has a newer epoch")

// members are those of the Client's cell that can be asked. Called with mu held.
func (r *Cell) members() []*memberConn {
	list := make([]*memberConn, 0, len(r.mu.links))
	for _, l := range r.mu.links {
		if l.open() && r.ours(l.conn) {
			list = append(list, l.conn)
		}
	}
	return list
}

// ours is called with mu held.
func (r *Cell) ours(c *memberConn) bool { return r.mu.cell.epoch != 0 && c.cell.fits(r.mu.cell) }

// open reports whether the address leads to a member now. Called with Cell.mu held.
func (l *memberLink) open() bool { return l.conn != nil && l.conn.stream.Life().Err() == nil }

// warn logs each other cell that an address leads to, once.
func (r *Cell) warn() {
	r.mu.Lock()
	own := r.mu.cell
	var at []string
	strangers := make(map[string]cellIdentity)
	for _, l := range r.mu.links {
		switch {
		case own.epoch == 0 || !l.open():
		case r.ours(l.conn):
			at = append(at, l.addr)
		case l.met != l.conn.cell:
			l.met = l.conn.cell
			strangers[l.addr] = l.met
		}
	}
	r.mu.Unlock()
	for addr, other := range strangers {
		r.opts.Logger.Warn("an address leads to another cell; this client does not go there unless a majority of its addresses does, to a newer epoch",
			"addr", addr, "other", other, "cell", own, "members", at)
	}
}

// split names the cells to which the addresses lead, if there are several. Called with mu held.
func (r *Cell) split() error {
	var cells []cellIdentity
	var addrs [][]string
next:
	for _, l := range r.mu.links {
		if !l.open() {
			continue
		}
		for i, c := range cells {
			if c.fits(l.conn.cell) {
				addrs[i] = append(addrs[i], l.addr)
				continue next
			}
		}
		cells, addrs = append(cells, l.conn.cell), append(addrs, []string{l.addr})
	}
	if len(cells) < 2 {
		return nil
	}
	parts := make([]string, len(cells))
	for i, c := range cells {
		parts[i] = fmt.Sprintf("%s to %v", strings.Join(addrs[i], ", "), c)
	}
	return fmt.Errorf("%w: the addresses lead to %d cells of this name, %s; leave out those that are not of yours", fault.ErrWrongCell, len(cells), strings.Join(parts, ", "))
}

// has reports whether a member is of the Client's cell.
func (r *Cell) has(c *memberConn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ours(c)
}

// lack tells why no member can be asked at an address; nil if one can, or nothing is known yet. Called with Cell.mu held.
func (l *memberLink) lack() error {
	r := l.cell
	switch {
	case l.conn == nil && l.err != nil:
		return fmt.Errorf("%s: %w", l.addr, l.err)
	case l.conn != nil && r.mu.cell.epoch != 0 && !r.ours(l.conn):
		return fmt.Errorf("%s leads to %v, not to %v", l.addr, l.conn.cell, r.mu.cell)
	}
	return nil
}

// lacks is called with mu held.
func (r *Cell) lacks() []error {
	var list []error
	for _, l := range r.mu.links {
		if err := l.lack(); err != nil {
			list = append(list, err)
		}
	}
	return list
}

// absence tells why no member can be asked, as text: what was wrong with a stream is no answer to the call that waits for
// one. Called with mu held.
func (r *Cell) absence() error {
	why := "no member can be reached"
	for _, err := range r.lacks() {
		why += "; " + err.Error()
	}
	return errors.New(why)
}
