package witness

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/register"
)

// A cell that has lost a node for good can begin anew with the other one (Recover). That one may be the node that was away while the
// lost one went on alone. Only the register knows, so it is asked before anything is changed.

// Inherits returns nil if the node self has everything that the witness of its cell acknowledged, or if that had no part in the cell. c is
// the cell's configuration as that node has it. Without a register nobody can tell.
func Inherits(ctx context.Context, r register.Register, self raft.ServerID, c raft.Configuration) error {
	_, _, err := lastNote(ctx, r, self, c)
	return err
}

// Inherit is Inherits, and then gives the register up for the old cell, whose other node cannot go on by it any more. The new cell takes
// it. If the node then does not start the new cell, and both nodes of the old cell run, they make a new witness of the register.
//
// With lose the node inherits whatever it lacks, and whether the register answers or not.
func Inherit(ctx context.Context, r register.Register, self raft.ServerID, c raft.Configuration, lose bool) error {
	n, version, err := lastNote(ctx, r, self, c)
	switch {
	case err != nil && !lose:
		return err
	case !n.of(c):
		return nil // there is none, it cannot be asked, or is somebody else's
	}
	n.name(n.Term, []raft.ServerID{self})
	n.Witness, n.Writer, n.Free = "", "", true
	n.Writes++
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	if err := r.Swap(ctx, version, b); err != nil && !lose {
		return fmt.Errorf("the register does not take that this node goes on: %w", err)
	}
	return nil
}

// lastNote gives what stands in the register, nothing if that is not about this cell.
func lastNote(ctx context.Context, r register.Register, self raft.ServerID, c raft.Configuration) (n note, version string, err error) {
	third, others := In(c, self)
	// A nonvoter is never a holder. While both voters are, it is a survivor like that of any cell.
	besidePair := len(others) == 2 && !slices.ContainsFunc(c.Servers, func(s raft.Server) bool {
		return s.ID == self && s.Suffrage == raft.Voter
	})
	switch {
	case len(others) != 1 && !besidePair, r == nil && third == "": // it had no vote, or was not needed
		return n, "", nil
	case r == nil:
		return n, "", fmt.Errorf("%w: %s may have newer writes, and only the witness of the cell knows", fault.ErrConflict, nodeID(others[0]))
	}
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	b, version, err := r.Load(ctx)
	n, _ = parseNote(b)
	known := err == nil && n.of(c)
	switch {
	case !known && third == "":
		return note{}, "", nil // it may have got its vote when this node was away already; if not, there is none to ask
	case err != nil:
		return note{}, "", fmt.Errorf("%w, because the register does not answer: %w", errNewestUnknown, err)
	case !known:
		return note{}, "", fmt.Errorf("%w, because the register has nothing about this cell", errNewestUnknown)
	case besidePair && len(n.Holders) == 2:
	case !slices.Contains(n.Holders, self):
		return n, version, fmt.Errorf("%w: %s alone has the newest writes, since %s", fault.ErrConflict, nodeID(n.Holders[0]), n.Since.UTC().Format(time.DateTime+" UTC"))
	}
	return n, version, nil
}

var errNewestUnknown = fmt.Errorf("%w: nobody can tell whether this node has the newest writes", fault.ErrConflict)

// of reports whether the note is about the cell with this configuration. Names of servers are random, and never used twice.
func (n *note) of(c raft.Configuration) bool {
	return len(n.Holders) > 0 && !slices.ContainsFunc(n.Holders, func(id raft.ServerID) bool {
		return !slices.ContainsFunc(c.Servers, func(s raft.Server) bool { return s.ID == id })
	})
}

// nodeID is what people call a server.
func nodeID(id raft.ServerID) string {
	return string(id)[:max(strings.LastIndexByte(string(id), '.'), 0)]
}
