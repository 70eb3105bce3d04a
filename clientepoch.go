package chubby

import (
	"context"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// Epoch returns the epoch of the Client's cell. The epoch changes when a new cell replaces the old
// cell: when replicas without disks bootstrap again, and with [Restore] and [Recover].
//
// A remote client, and a node with [Options.Rejoin], continue in the new cell, where keys can be
// missing or older. To tell a deleted key from a lost key, call Epoch before and after your reads.
// If both calls return the same number, the cell was not replaced in between.
//
// Epoch is linearizable and needs no access rights. Its errors are those of [Client.Get] that do not
// concern a path.
func (c *Client) Epoch(ctx context.Context) (uint64, error) {
	if err := rule.Ended(ctx); err != nil {
		return 0, callError(ctx, "epoch", "", err)
	}
	// Every response has the epoch, even if it says that the caller may not read the root.
	a, err := c.cell.Query(ctx, wire.Query{Kind: wire.QueryEntry, Path: "/", Principal: c.principal})
	if err != nil {
		return 0, callError(ctx, "epoch", "", err)
	}
	return a.Epoch, nil
}
