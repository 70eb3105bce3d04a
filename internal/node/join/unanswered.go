package join

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/transport"
)

// No node founds a cell while an address of Join gives no answer. This file has the one exception,
// which is the node's own address, and the message for all others.

// noAnswer reports whether nobody was reached at an address. A name without an address, and a node
// that refuses this one, have other cures.
func noAnswer(err error) bool {
	var name *net.DNSError
	return errors.Is(err, transport.ErrNotSent) && !errors.Is(err, fault.ErrPermission) && !errors.As(err, &name)
}

// silentAddresses names those of named that keep a cell from being founded, with the cure. It is
// nil if there are none, or if some cell has a leader.
func (r *Registrar) silentAddresses(named []string, round map[string]Heard) error {
	var silent []string
	for _, addr := range named {
		h := round[addr]
		if h.Led {
			return nil
		}
		if noAnswer(h.Err) && r.resolver.lacks(addr) == nil {
			silent = append(silent, addr)
		}
	}
	if len(silent) == 0 {
		return nil
	}
	return fmt.Errorf("no new cell is founded while nobody answers at %s; %s", strings.Join(silent, ", "), fault.CureNoProcess)
}

// unreachableSelf gives the address of a round that is this node's Advertise, and at which the node
// did not reach itself; "" if there is none. A container behind NAT often cannot.
//
// If Advertise is wrong, this hides the silence of another node. But the others must still reach
// this node at some address of Join before they found a cell with it.
func (r *Registrar) unreachableSelf(round map[string]Heard) string {
	own := r.c.Advertise
	if own == "" {
		return ""
	}
	if _, named := round[own]; !named {
		if slices.Equal(r.c.Join, []string{own}) {
			return "" // that is the name of all replicas
		}
		ctx, cancel := context.WithTimeout(r.c.Life.Life(), r.answerTime())
		defer cancel()
		addrs, err := r.net.Resolve(ctx, own)
		if err != nil || len(addrs) != 1 {
			return ""
		}
		own = addrs[0]
	}
	if !noAnswer(round[own].Err) {
		return ""
	}
	return own
}
