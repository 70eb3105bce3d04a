package chubby

import (
	"fmt"
	"maps"
	"slices"

	"github.com/chubbygo/chubby/internal/config/environ"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/storage"
)

// checkEnvNames refuses a CHUBBY_DIR or CHUBBY_CELL that was written for a shell, if the node would
// found a cell under that name. A cell that already has such a name must keep opening.
func checkEnvNames(o Options) error {
	if err := environ.CheckNewDir(o.Dir); err != nil {
		return fmt.Errorf("%w: CHUBBY_DIR: %w", ErrBadOptions, err)
	}
	cause := environ.CheckLiteral(o.Cell)
	onlyJoins := o.JoinOnly || len(o.Join) > 0 && o.Expect == 0 && o.Peers[o.ID] == ""
	_, unfilled := environ.Value(o.Cell)
	switch {
	case cause == nil, storage.HasNode(o.Dir):
		return nil
	case unfilled == nil && (onlyJoins || o.Dir == ""):
		// The cell may exist: on other machines, or in a Dir that the program sets afterwards.
		o.Logger.Warn("CHUBBY_CELL is taken as it is written", "err", cause)
		return nil
	}
	return fmt.Errorf("%w: CHUBBY_CELL: %w. To join a cell that has this very name, set CHUBBY_JOIN_ONLY=true",
		ErrBadOptions, cause)
}

// warnOfPorts logs the addresses that Open takes and TCP cannot reach. They are not refused: the
// program may set a Network of its own, and a cell works while one of its addresses is wrong.
func warnOfPorts(o Options) {
	warn := func(variable string, addrs ...string) {
		for _, addr := range addrs {
			if rule.CheckAddr(addr) != nil {
				continue // Open refuses it
			}
			if err := rule.CheckTCPAddr(addr); err != nil {
				o.Logger.Warn("an address cannot be reached", "variable", variable, "addr", addr, "err", err)
			}
		}
	}
	warn("CHUBBY_LISTEN", o.Listen)
	warn("CHUBBY_ADVERTISE", o.Advertise)
	warn("CHUBBY_JOIN", o.Join...)
	warn("CHUBBY_PEERS", slices.Sorted(maps.Values(o.Peers))...)
}
