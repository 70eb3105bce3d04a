package celltest

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A remote client that dials one DNS name keeps its lock when any member is partitioned,
// unreachable or replaced, even with a lease of only two seconds.
func TestClientWithOneDNSNameKeepsLockOnFailover(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := deploy(t, "a0", "a1", "a2")
		d.net.Roam("client")
		c, err := chubby.Dial(within(t, time.Minute), chubby.DialOptions{
			Addrs: []string{"orders:8900"}, SessionLease: 2 * time.Second, GracePeriod: -1, Network: memnet.Named{Host: d.net.Host("client")},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		held, err := c.Lock(within(t, time.Minute), "/held")
		if err != nil {
			t.Fatal(err)
		}
		works := func(when string) {
			t.Helper()
			began := time.Now()
			_, err := c.Set(within(t, time.Minute), "/x", nil)
			t.Logf("%s: a write took %v", when, time.Since(began))
			// Sleep for longer than the lease, but for less than AutoReplace.
			if time.Sleep(3 * time.Second); err != nil || held.GoneReason() != nil {
				t.Fatalf("%s: write %v, lock %v", when, err, held.GoneReason())
			}
		}
		for _, p := range d.pods {
			d.net.Partition([]string{p.name})
			works(p.name + " is apart")
			d.net.Heal()
			d.net.Cut("client", p.name)
			d.net.Cut(p.name, "client")
			works(p.name + " is silent")
			d.net.Heal()
			time.Sleep(5 * time.Second)
		}
		for i := range 3 {
			d.ready(10*time.Second, d.start(fmt.Sprint("b", i))...)
			d.stop(d.pods[0])
			works(fmt.Sprint("update ", i))
		}
	})
}
