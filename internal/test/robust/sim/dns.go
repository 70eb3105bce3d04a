package sim

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

// dnsRetryTime is how long a dropped query takes, and how long the library reuses a lookup's result.
const dnsRetryTime = 5 * time.Second

// dnsOutage makes lookups fail. The zero value is working DNS.
type dnsOutage struct {
	kind atomic.Pointer[Kind] // one of dnsKinds
}

func (o *dnsOutage) begin(kind Kind) { o.kind.Store(&kind) }
func (o *dnsOutage) end()            { o.kind.Store(nil) }

// query returns the error of a lookup, or nil if DNS works.
func (o *dnsOutage) query(ctx context.Context, name string) error {
	kind := o.kind.Load()
	if kind != nil && *kind == DNSDropped {
		pause(ctx, dnsRetryTime)
		kind = o.kind.Load()
	}
	if kind == nil {
		return nil
	}
	return &net.DNSError{Err: string(*kind), Name: name, IsTimeout: *kind == DNSDropped, IsNotFound: *kind == NoSuchHost}
}

// breakDNS makes all lookups fail, whatever the other tracks do meanwhile. A node that starts during
// the outage knows no addresses, so the fault lasts until that node asks again.
func (r *run) breakDNS(f Fault) bool {
	r.outside.dns.begin(f.Kind)
	time.Sleep(f.For)
	r.outside.dns.end()
	time.Sleep(dnsRetryTime)
	r.dnsBackAt = time.Now()
	return true
}

// failOverWithoutDNS checks that running processes need no DNS to keep or move a lock. During one
// outage, the cell must recover from random network faults, and then from the loss of its Raft leader.
func (r *run) failOverWithoutDNS(f Fault) bool {
	// The promise covers only addresses that DNS has listed for a minute; see docs/guarantees.md.
	time.Sleep(time.Until(r.dnsBackAt.Add(time.Minute)))
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.settle())
	defer cancel()
	const host = "client" // the machine that the network faults hit
	remote, err := r.dialWith(ctx, host, machine{r.net.Host(host), host, &r.outside}, 0, r.plan.Nodes, func(o *chubby.DialOptions) {
		o.SessionLease, o.Logger = defaultLease, slog.New(&ear{r, &r.visitors, "holder", slog.LevelInfo})
	})
	if err != nil {
		r.fail("a client finds no member before the DNS outage: %v", err)
		return false
	}
	defer remote.Close()
	time.Sleep(f.For)
	rng := rand.New(rand.NewPCG(r.plan.Seed, 50))
	kind := pick(rng, dnsKinds...)
	r.note("all lookups: %s", kind)
	r.outside.dns.begin(kind)
	defer r.outside.dns.end()
	time.Sleep(dnsRetryTime)
	for range rng.IntN(3) {
		g := Fault{At: r.now(), For: upTo(rng, r.plan.Lease)}
		r.plan.network(rng, &g)
		r.note("%v", g)
		r.breakNetwork(g)
		r.answers()
		r.awaitPairRedundant()
	}
	return r.loseLeaderWithoutDNS(f, remote)
}

// loseLeaderWithoutDNS crashes or freezes the Raft leader, and breaks all other connections, so that
// every process has to dial. A follower and the remote client must keep their locks, and the Raft
// leader's lock must move to the remote client.
func (r *run) loseLeaderWithoutDNS(f Fault, remote *chubby.Client) bool {
	lead := r.leader()
	if lead < 0 || lead >= r.plan.Nodes {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.settle()+leasesToMove*defaultLease)
	defer cancel()
	follower := r.place((lead + 1) % r.plan.Nodes)
	paths := []string{"/dns/leader", "/dns/follower", "/dns/remote"}
	var held []context.Context
	for i, c := range []*chubby.Client{r.place(lead), follower, remote} {
		// The plan's lease may be too short for a Raft election, even with DNS.
		s, err := c.NewSession(ctx, chubby.SessionOptions{Lease: defaultLease})
		if err != nil {
			r.fail("DNS is down, and there is no session for %s: %v", paths[i], err)
			return true
		}
		defer s.Close(ctx)
		l, err := s.Lock(ctx, paths[i])
		if err != nil {
			r.fail("DNS is down, and %s is not granted: %v", paths[i], err)
			return true
		}
		held = append(held, l.Context())
	}
	if f.Amount == 0 {
		r.note("n%d crashes", lead)
		r.cell.Crash(lead)
		defer r.cell.Restart(lead)
	} else {
		r.note("n%d freezes", lead)
		r.mu.Lock()
		r.seats[r.placeName(lead)].stalls.Add(1)
		r.mu.Unlock()
		r.cell.Stall(lead)
		defer r.cell.Resume(lead)
	}
	defer r.outside.dns.end() // before the restart
	hosts := []string{"client"}
	for i := 1; i < r.plan.Nodes; i++ {
		survivor := fmt.Sprint("n", (lead+i)%r.plan.Nodes)
		for _, other := range hosts {
			r.net.Reset(survivor, other)
		}
		hosts = append(hosts, survivor)
	}
	start := time.Now()
	if _, err := remote.Lock(ctx, paths[0]); err != nil {
		r.fail("DNS is down, and the lock of the Raft leader n%d has not moved in %v: %v", lead, time.Since(start), err)
	}
	time.Sleep(time.Until(start.Add(r.slow(defaultLease)))) // until each holder has needed a renewal
	for i := 1; i < len(held); i++ {
		if held[i].Err() != nil {
			r.fail("DNS is down, and the holder of %s had to stop: %v", paths[i], context.Cause(held[i]))
		}
	}
	return true
}
