package celltest

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/protocol/cure"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// openOn opens a node at host:1, and closes it at the end of the test.
func openOn(t *testing.T, network *memnet.Net, host string, o chubby.Options) *chubby.Node {
	t.Helper()
	o.ID, o.Listen, o.Network, o.Insecure = host, host+":1", network.Host(host), len(o.Secret) == 0
	node, err := chubby.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close() })
	return node
}

// A status request that arrives while Open measures a slow disk gets its response when the node is
// complete.
func TestProbeDuringOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		var probing sync.WaitGroup
		defer probing.Wait()
		probing.Go(func() {
			time.Sleep(time.Second / 2)
			got, err := chubby.Probe(t.Context(),
				chubby.DialOptions{Addrs: []string{"a:1"}, Network: network.Host("operator"), Insecure: true})
			if err != nil || got[0].Err != nil || got[0].Status.ID != "a" {
				t.Errorf("got %+v, %v; want the status of a", got, err)
			}
		})
		slowUntil := time.Now().Add(time.Second)
		openOn(t, network, "a", chubby.Options{Hooks: &hook.Hooks{Free: func() (int64, error) {
			time.Sleep(time.Until(slowUntil))
			return 1 << 40, nil
		}}})
	})
}

// Nodes that wait for each other because their credentials differ say so, and do not report each
// other as absent.
func TestStatusNamesNodeWithOtherCredentials(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	secret, other := []byte(strings.Repeat("s", 32)), []byte(strings.Repeat("o", 32))
	both := []string{"a:1", "b:1"}
	for name, c := range map[string]struct {
		options   chubby.Options
		secretOfB []byte
		fix       string
		absent    bool // Join also lists c, which does not run
	}{
		"other secret": {chubby.Options{Join: both, Expect: 2}, other, cure.Untrusted, false},
		"no secret":    {chubby.Options{Join: both, Expect: 2}, nil, cure.Handshake, false},
		"only Join":    {chubby.Options{Join: both}, other, cure.Untrusted, false},
		"Peers":        {chubby.Options{Peers: map[string]string{"a": "a:1", "b": "b:1"}}, other, cure.Untrusted, false},
		"third absent": {chubby.Options{Join: append(both, "c:1"), Expect: 3}, other, cure.Untrusted, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := memnet.New()
				open := func(host string, secret []byte) *chubby.Node {
					o := c.options
					o.Secret = secret
					if o.Expect == 0 {
						o.Dir, o.Sync = t.TempDir(), chubby.SyncNever
					}
					return openOn(t, network, host, o)
				}
				byOtherAddr := map[string]*chubby.Node{"b:1": open("a", secret), "a:1": open("b", c.secretOfB)}
				time.Sleep(3 * time.Second)
				for addr, node := range byOtherAddr {
					status := node.Status()
					found := health.Evaluate([]chubby.Probed{{Status: status}}, health.View{Now: time.Now()}).Findings[0]
					shown := found.Text + "; " + found.Cure
					if strings.Contains(shown, "restart the nodes that you change") {
						t.Errorf("the advice for %s can wipe a cell without disks: %q", status.ID, shown)
					}
					for said, fix := range map[string]string{status.Waits: c.fix, shown: cure.WithCondition(c.fix)} {
						if !strings.Contains(said, " at "+addr+";") || !strings.Contains(said, fix) ||
							strings.Contains(said, "nobody answers at "+addr) ||
							strings.Contains(said, "nobody answers at c:1;") != c.absent {
							t.Errorf("%s says %q; want %s with the advice %q", status.ID, said, addr, fix)
						}
					}
				}
			})
		})
	}
}

// A removed node that has no data directory is not told to delete one.
func TestRemovedNodeWithoutDirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network, ctx := memnet.New(), within(t, time.Minute)
		first := openOn(t, network, "first", chubby.Options{})
		extra := openOn(t, network, "extra", chubby.Options{Join: []string{"first:1"}, Nonvoter: true})
		if err := errors.Join(extra.WaitReady(ctx), first.RemoveMember(ctx, "extra")); err != nil {
			t.Fatal(err)
		}
		select {
		case <-extra.Done():
		case <-ctx.Done():
		}
		if err := extra.Err(); !errors.Is(err, chubby.ErrRemoved) || strings.Contains(err.Error(), "directory") {
			t.Errorf("got %v, want ErrRemoved without a word about a directory", err)
		}
	})
}
