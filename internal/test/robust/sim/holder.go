package sim

import (
	"context"
	"time"

	"github.com/chubbygo/chubby"
)

// The long-lived remote clients meet faults of the whole cell, so they may lose their locks. The
// holder in this file has a healthy cell, and only its own connections, lookups and clocks fail.

const (
	holderHost = "10.0.2.3"
	holderPath = "/held"
	// After "no such host", docs/guarantees.md promises nothing for a round trip above 250 ms. The
	// simulated network needs a part of that time.
	maxDialToDeletedName = 200 * time.Millisecond
)

// checkRemoteHolder runs a remote client with one address and slow dials against the healthy cell.
func (f *fleet) checkRemoteHolder() {
	f.step = "remote holder"
	f.logf("STEP %s", f.step)
	// A DNS name that still lists departed replicas would be a second fault.
	f.mu.Lock()
	f.mu.namedAt, f.mu.cachedUntil = time.Time{}, time.Time{}
	f.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), healTime)
	defer cancel()
	lease := pick(f.clientRNG, defaultLease/2, defaultLease)
	m := f.newClientMachine("holder", holderHost, upTo(f.clientRNG, lease/8))
	o := f.dialOptions(m)
	o.SessionLease = lease
	c, err := chubby.Dial(ctx, o)
	if err != nil {
		f.fatalf("%v", err)
	}
	defer c.Close()
	defer f.net.Heal()
	if len(f.replicas()) > 1 && oneIn(f.clientRNG, 2) {
		f.holdPastFrozenMember(ctx, c, m, lease)
	} else {
		f.holdAfterSuspend(ctx, c, m, lease)
	}
}

// holdPastFrozenMember fails the test if the holder has to stop because its member freezes.
// Half of the holders have lost DNS by then.
func (f *fleet) holdPastFrozenMember(ctx context.Context, c *chubby.Client, m *clientMachine, lease time.Duration) {
	lock, err := c.Lock(ctx, holderPath)
	if err != nil {
		f.fatalf("%v", err)
	}
	held := lock.Context()
	misses := f.clientRNG.IntN(4)
	if oneIn(f.clientRNG, 2) {
		kind := pick(f.clientRNG, dnsKinds...)
		if kind == NoSuchHost && m.dialTime > maxDialToDeletedName {
			kind = DNSRefused
		}
		f.logf("fault: %s, at the holder, whose dials take %v", kind, m.dialTime)
		f.countEvent("holder without DNS")
		m.dns.begin(kind)
		time.Sleep(dnsRetryTime)
	}
	host := m.latestMember()
	if f.hasOneVoter() { // The mirror lists only the voter, which the client asks for the nonvoter in its first seconds.
		time.Sleep(3*time.Second + m.dialTime)
	}
	m.freezeMember(host, misses)
	if time.Sleep(lease + time.Second); held.Err() != nil {
		f.fatalf("the holder had to stop in a healthy cell: %v", context.Cause(held))
	}
	f.countEvent("lock held past a frozen member")
}

// holdAfterSuspend fails the test if a lock with a MaxHold, taken right after a suspend, overlaps
// with the next holder's.
func (f *fleet) holdAfterSuspend(ctx context.Context, c *chubby.Client, m *clientMachine, lease time.Duration) {
	if _, err := c.Set(ctx, holderPath, nil); err != nil { // opens the session
		f.fatalf("%v", err)
	}
	time.Sleep(upTo(f.clientRNG, time.Second))
	m.suspend(upTo(f.clientRNG, lease))
	lock, err := c.Lock(ctx, holderPath, chubby.MaxHold(500*time.Millisecond))
	if err != nil {
		f.fatalf("%v", err)
	}
	done := lock.Context().Done()
	time.Sleep(100 * time.Millisecond) // until the holder has acknowledged the grant
	m.cutFrom(f.hosts()...)
	if _, err := f.processes()[0].node.Lock(ctx, holderPath); err != nil {
		f.fatalf("the next holder: %v", err)
	}
	select {
	case <-done:
		f.countEvent("lock passed on after a suspend")
	default:
		f.fatalf("two processes hold %s", holderPath)
	}
}
