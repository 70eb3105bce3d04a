package chubbycerts_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caddyserver/certmagic"
	"go.uber.org/zap"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	chubbycerts "github.com/chubbygo/chubby/contrib/certmagic"
)

// awaitWaiter returns when one call waits for a lock of a Storage in /tls.
func awaitWaiter(t *testing.T, c *chubby.Client) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		for l, err := range c.Locks(t.Context(), "/tls/locks") {
			if err == nil && l.Waiters == 1 {
				return
			}
		}
	}
	t.Fatal("no call waits for the lock")
}

// A server that loses its session while it waits for another server's order still gets the certificate.
func TestWaitingServerGetsCertificateAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		healthy := cell.Index(cell.Leader())
		cut := (healthy + 1) % 3
		a, ordered := newAuthority(t), make(chan struct{})
		issue, allowIssue := context.WithCancel(t.Context())
		defer allowIssue()
		a.others = func() {
			close(ordered)
			<-issue.Done()
		}
		serve := func(i int) *certmagic.Cache {
			var config *certmagic.Config
			cache := certmagic.NewCache(certmagic.CacheOptions{
				GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return config, nil }, Logger: zap.NewNop(),
			})
			t.Cleanup(cache.Stop)
			config = certmagic.New(cache, certmagic.Config{
				Storage: chubbycerts.New(cell.Node(i).Client, "/tls"), Issuers: []certmagic.Issuer{a}, Logger: zap.NewNop(),
			})
			if err := config.ManageAsync(t.Context(), []string{"example.com"}); err != nil {
				t.Fatal(err)
			}
			return cache
		}
		serve(healthy)
		<-ordered
		waiting := serve(cut)
		awaitWaiter(t, cell.Node(healthy).Client)
		cell.Partition([]int{cut})
		time.Sleep(20 * time.Second) // longer than the lease
		cell.Heal()
		allowIssue()
		time.Sleep(30 * time.Second)
		if got := len(waiting.AllMatchingCertificates("example.com")); got != 1 {
			t.Errorf("the server that waited has %d certificates, want 1", got)
		}
	})
}

// A Lock that an outage has cost its session waits without spinning, until it gets the lock, its
// context ends or its client stops.
func TestLockWaitsAgainAfterSessionExpires(t *testing.T) {
	type waiter struct {
		cell   *chubbytest.Cell
		node   int // the member that the waiter uses, unless the waiter is remote
		client *chubby.Client
		cancel context.CancelCauseFunc
	}
	for name, c := range map[string]struct {
		remote bool
		end    func(waiter)
		want   error
	}{
		"member returns":        {false, func(w waiter) { w.cell.Heal() }, nil},
		"remote client returns": {true, func(w waiter) { w.cell.Heal() }, nil},
		"node is closed":        {false, func(w waiter) { w.cell.Stop(w.node) }, chubby.ErrClosed},
		"fault stops node": {false, func(w waiter) {
			w.cell.Break(w.node, errors.New("bad sector"))
			w.cell.Heal()
		}, chubby.ErrClosed},
		"remote client is closed": {true, func(w waiter) { w.client.Close() }, chubby.ErrClosed},
		"context ends":            {false, func(w waiter) { w.cancel(nil) }, context.Canceled},
		// The context of a lock or a session can end with this cause.
		"context ends with ErrSessionExpired": {true, func(w waiter) { w.cancel(chubby.ErrSessionExpired) }, context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout, o.GracePeriod = time.Second, -1 })
				leader := cell.Leader()
				holder := chubbycerts.New(leader.Client, "/tls")
				if err := holder.Lock(t.Context(), "order"); err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithCancelCause(t.Context())
				defer cancel(nil)
				w := waiter{cell: cell, node: (cell.Index(leader) + 1) % 3, cancel: cancel}
				w.client = cell.Node(w.node).Client
				if c.remote {
					w.client = cell.DialWith(func(o *chubby.DialOptions) { o.GracePeriod = -1 })
				}
				locked := make(chan error, 1)
				go func() { locked <- chubbycerts.New(w.client, "/tls").Lock(ctx, "order") }()
				awaitWaiter(t, leader.Client)

				cell.Partition([]int{w.node})
				for i := range 3 {
					cell.CutClients(i)
				}
				time.Sleep(30 * time.Second) // Virtual time passes only if Lock does not spin.
				if len(locked) > 0 {
					t.Fatalf("Lock returned %v during the outage", <-locked)
				}
				if err := holder.Unlock(t.Context(), "order"); err != nil {
					t.Fatal(err)
				}
				c.end(w)
				select {
				case err := <-locked:
					if !errors.Is(err, c.want) {
						t.Errorf("got %v, want %v", err, c.want)
					}
				case <-time.After(time.Minute):
					t.Errorf("Lock still waits, want %v", c.want)
				}
			})
		})
	}
}
