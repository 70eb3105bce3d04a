package bench

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/workload"
)

// BenchmarkSessions lists 100,000 sessions through remote clients, and counts the locks and Raft
// leaders that the cell loses meanwhile. With -benchtime 1x, as in CI, it opens only 3,000 sessions.
func BenchmarkSessions(b *testing.B) {
	sessions := 100_000
	if flag.Lookup("test.benchtime").Value.String() == "1x" {
		sessions = 3000
	}
	for _, timeouts := range []struct {
		name             string
		heartbeat, lease time.Duration
	}{{"long", 2 * time.Second, time.Minute}, {"default", 0, 0}} {
		b.Run(fmt.Sprintf("sessions=%d/timeouts=%s", sessions, timeouts.name), func(b *testing.B) {
			nodes := workload.OpenCell(b, 3, func(o *chubby.Options) {
				o.HeartbeatTimeout, o.SessionLease = timeouts.heartbeat, timeouts.lease
				o.Limits.Sessions = -1 // The holders of the locks need sessions too.
			})
			openSessions(b, dialClients(b, nodes, 200, timeouts.lease), sessions)
			for _, listers := range []int{1, 16} {
				b.Run(fmt.Sprintf("listers=%d", listers), func(b *testing.B) {
					lost := measureListings(b, nodes, listers, timeouts.lease)
					if left := nodes[0].Status().Sessions; timeouts.name == "long" && (lost > 0 || left < sessions) {
						b.Errorf("%d locks were lost, and %d of %d sessions are left; is the machine idle?", lost, left, sessions)
					}
				})
			}
		})
	}
}

// dialClients connects n remote clients, spread over the nodes. They are closed when b ends.
func dialClients(b *testing.B, nodes []*chubby.Node, n int, lease time.Duration) (clients []*chubby.Client) {
	members, err := nodes[0].Members(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		var wg sync.WaitGroup
		for _, c := range clients {
			wg.Go(func() { c.Close() })
		}
		wg.Wait()
	})
	for i := range n {
		c, err := chubby.Dial(b.Context(), chubby.DialOptions{Addrs: []string{members[i%len(members)].Addr}, SessionLease: lease})
		if err != nil {
			b.Fatal(err)
		}
		clients = append(clients, c)
	}
	return clients
}

// openSessions opens n sessions, spread over the clients. Use clients that hold no lock: a Client
// with a lock checks all its sessions 20 times a second, which would cost more than the listings.
func openSessions(b *testing.B, clients []*chubby.Client, n int) {
	var wg sync.WaitGroup
	for _, c := range clients {
		wg.Go(func() {
			for range n / len(clients) {
				if _, err := c.NewSession(b.Context(), chubby.SessionOptions{Name: "worker@host/12345"}); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	if wg.Wait(); b.Failed() {
		b.FailNow()
	}
}

// measureListings lets all listers list the sessions at once in each operation. Meanwhile each node
// and each lister holds a lock. It returns how many of these locks were lost.
func measureListings(b *testing.B, nodes []*chubby.Node, listers int, lease time.Duration) (lostLocks int) {
	clients := dialClients(b, nodes, listers, lease)
	var held []context.Context
	for i, c := range append([]*chubby.Client{nodes[0].Client, nodes[1].Client, nodes[2].Client}, clients...) {
		lock, err := c.Lock(b.Context(), fmt.Sprint("/bench/lock", i))
		if err != nil {
			b.Fatal(err)
		}
		defer lock.Unlock(b.Context())
		held = append(held, lock.Context())
	}

	before := nodes[0].Status()
	for b.Loop() {
		var wg sync.WaitGroup
		for _, c := range clients {
			wg.Go(func() {
				for _, err := range c.Sessions(b.Context()) {
					if err != nil {
						b.Error(err)
					}
				}
			})
		}
		wg.Wait()
	}
	for _, ctx := range held {
		if ctx.Err() != nil {
			b.Log(context.Cause(ctx))
			lostLocks++
		}
	}
	after := nodes[0].Status()
	b.ReportMetric(float64(lostLocks), "lost-locks")
	b.ReportMetric(float64(after.Term-before.Term), "elections")
	b.ReportMetric(float64(before.Sessions), "sessions-before")
	b.ReportMetric(float64(after.Sessions), "sessions-after")
	return lostLocks
}
