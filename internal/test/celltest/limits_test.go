package celltest

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// When a node restarts with a lower limit on path length, its remote clients can still release, or
// stop waiting for, locks whose paths are now too long.
func TestUnlockAndCancelWorkAfterPathLimitShrinks(t *testing.T) {
	t.Parallel()
	path := strings.Repeat("/"+strings.Repeat("x", 99), 3)
	for name, f := range map[string]func(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, restart func()){
		"Unlock": func(t *testing.T, _ *chubbytest.Cell, c *chubby.Client, restart func()) {
			l, err := c.Lock(t.Context(), path)
			if err != nil {
				t.Fatal(err)
			}
			restart()
			if err := l.Unlock(t.Context()); err != nil {
				t.Errorf("Unlock: %v", errors.Unwrap(err)) // Unwrap leaves out the long path
			}
		},
		"Lock that is cancelled": func(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, restart func()) {
			held, err := cell.Node(1).Lock(t.Context(), path)
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() {
				_, err := c.Lock(ctx, path)
				ended <- err
			}()
			time.Sleep(time.Second) // let the client join the queue
			restart()
			cancel()
			if err := <-ended; err == nil {
				t.Error("Lock got a lock that somebody else has")
			}
			if err := held.Unlock(t.Context()); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			var limit atomic.Int64
			limit.Store(1024)
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				c := cell.Dial()
				f(t, cell, c, func() {
					limit.Store(256)
					cell.Restart(0)
					cell.Leader()
					cell.CutClients(1)
					cell.CutClients(2)
					// This write makes the client connect to node 0, the node with the smaller limit.
					if _, err := c.Set(within(t, time.Minute), "/x", nil); err != nil {
						t.Fatal(err)
					}
				})
				// If the new limit had blocked the release, the lock would stay held forever.
				if _, err := cell.Node(1).Lock(within(t, 10*time.Second), path); err != nil {
					t.Errorf("the lock is nobody's, and nobody gets it: %v", errors.Unwrap(err))
				}
			}, func(o *chubby.Options) { o.Limits.PathBytes = int(limit.Load()) })
		})
	}
}
