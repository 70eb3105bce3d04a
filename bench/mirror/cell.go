package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"time"

	_ "github.com/go-sql-driver/mysql" // for a mirror at mysql://

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/internal/base/life"
)

// patience limits the start of a cell, and each turn.
const patience = 2 * time.Minute

// cell is replicas in this process, which find each other in their mirror.
type cell struct {
	nodes   []*chubby.Node // the Raft leader comes first, so a single caller runs there
	mirrors []witness.Mirror
}

// newMirrorURL returns the URL of a mirror in the store that no earlier cell has used.
func newMirrorURL(store url.URL) string {
	name := fmt.Sprint("bench-", time.Now().UnixMilli())
	if store.Scheme == "s3" || store.Scheme == "file" {
		return store.JoinPath(name).String()
	}
	store.Fragment = name
	return store.String()
}

// start opens the replicas, and creates the keys. Call close even if start fails.
func (c *cell) start(ctx context.Context, o options, policy chubby.SyncPolicy, replicas int) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	address := newMirrorURL(*o.store)
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	for i := range replicas {
		mirror, err := witness.OpenMirror(address)
		if err != nil {
			return err
		}
		c.mirrors = append(c.mirrors, mirror)
		node, err := chubby.Open(chubby.Options{ID: fmt.Sprint("r", i), Listen: "127.0.0.1:0", Mirror: mirror, Sync: policy, Logger: logger})
		if err != nil {
			return err
		}
		c.nodes = append(c.nodes, node)
	}
	if err := c.awaitVoters(ctx); err != nil {
		return err
	}
	for first := 0; first < o.keys; first += 100 {
		var ops []chubby.Op
		for i := first; i < min(first+100, o.keys); i++ {
			ops = append(ops, chubby.OpSet(keyName(i), newValue()))
		}
		if _, err := c.nodes[0].Txn(ctx, chubby.Txn{Then: ops}); err != nil {
			return err
		}
	}
	return nil
}

// awaitVoters waits until all replicas are ready, and three or more have their votes, because a commit
// waits only for voters. It then moves the Raft leader to the front.
func (c *cell) awaitVoters(ctx context.Context) error {
	for _, n := range c.nodes {
		if err := n.WaitReady(ctx); err != nil {
			return err
		}
	}
	for life.Sleep(ctx, 50*time.Millisecond) {
		i := slices.IndexFunc(c.nodes, func(n *chubby.Node) bool {
			s := n.Status()
			return s.Role == chubby.RoleLeader && (len(c.nodes) < 3 || s.Tolerated > 0)
		})
		if i >= 0 {
			c.nodes[0], c.nodes[i] = c.nodes[i], c.nodes[0]
			return nil
		}
	}
	return fmt.Errorf("waiting for the replicas' votes: %w", ctx.Err())
}

// set is a writer that spreads the callers over the replicas.
func (c *cell) set(ctx context.Context, caller int, key string, value []byte) error {
	_, err := c.nodes[caller%len(c.nodes)].Set(ctx, key, value)
	return err
}

func (c *cell) close() error {
	var errs []error
	for _, n := range slices.Backward(c.nodes) {
		errs = append(errs, n.Close())
	}
	for _, m := range c.mirrors {
		if closer, ok := m.(io.Closer); ok {
			errs = append(errs, closer.Close())
		}
	}
	return errors.Join(errs...)
}
