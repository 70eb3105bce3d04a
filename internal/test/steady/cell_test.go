package steady

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// cacheBytes is small, so that a load can fill the cache.
const cacheBytes = 16 << 10

// openCell starts the members and the two clients, and writes the keys that rows expect.
func (p *play) openCell(opts ...func(*chubby.Options)) {
	voters := 3
	if p.Topology == "witness" {
		voters = 2
	}
	p.cell = chubbytest.NewCell(p.t, voters, append(opts, func(o *chubby.Options) {
		o.Logger, o.SessionLease, o.ReleaseOnCrash = p.log, p.Lease, p.ReleaseOnCrash
		if p.Cache && p.Place != "remote" {
			o.CacheBytes = cacheBytes
		}
		switch p.Topology {
		case "diskless":
			o.Expect = voters
		case "witness":
			o.Witness = witness{&p.register, o.ID, p.RoundTrip}
		}
	})...)
	p.awaitReady()
	p.node = p.cell.Leader()
	switch p.Place {
	case "follower", "remote":
		p.node = p.cell.Node((p.cell.Index(p.node) + 1) % voters)
	case "nonvoter":
		p.node = p.cell.Node(p.cell.Add(func(o *chubby.Options) { o.Nonvoter, o.Expect = true, 0 }))
		p.awaitReady()
	}
	p.cell.Delay(p.RoundTrip*4/10, p.RoundTrip*6/10)
	p.client, p.other = p.node.Client, p.dial(p.log)
	if p.Place == "remote" {
		p.client = p.dial(p.log)
	}
	for _, path := range []string{"/data/file", "/data/number", "/ping/same", "/ping/other", "/load/0"} {
		must(p.client.Set(p.ctx, path, []byte("0")))
	}
}

// awaitReady waits until every node is ready.
func (p *play) awaitReady() {
	ctx, cancel := context.WithTimeout(p.ctx, time.Minute)
	defer cancel()
	for _, n := range p.cell.Nodes() {
		if err := n.WaitReady(ctx); err != nil {
			p.t.Errorf("%s does not become ready: %v", n.Status().ID, err)
		}
	}
}

func (p *play) dial(log *slog.Logger) *chubby.Client {
	return p.cell.DialWith(func(o *chubby.DialOptions) {
		o.Logger, o.SessionLease, o.ReleaseOnCrash = log, p.Lease, p.ReleaseOnCrash
		if p.Cache && p.Place == "remote" {
			o.CacheBytes = cacheBytes
		}
	})
}

// addManyKeys fills /data, so that a list of it comes in several parts.
func addManyKeys(p *play) {
	var writes sync.WaitGroup
	for i := range 1500 {
		writes.Go(func() { must(p.other.Set(p.ctx, fmt.Sprint("/data/", i), zeros[:200])) })
	}
	writes.Wait()
}

// denySecret turns access control on, and creates the key /secret, which nobody may use.
func denySecret(p *play) {
	must(p.other.Set(p.ctx, "/secret", nil))
	must(p.other.SetACL(p.ctx, "/", aclFor("all")))
	must(p.other.SetACL(p.ctx, "/secret", aclFor("nobody")))
	must(p.other.Set(p.ctx, "/acl/all", []byte("*")))
}

// failOver replaces the Raft leader, and returns when the cell must be healthy again.
func (p *play) failOver() {
	p.calm.Store(false)
	defer p.calm.Store(true)
	old := p.cell.Leader()
	switch i := p.cell.Index(old); p.Failover {
	case "handover":
		err := old.TransferLeadership(p.ctx, "")
		if errors.Is(err, chubby.ErrConflict) { // Raft's timeout is tight on a slow network.
			err = old.TransferLeadership(p.ctx, "")
		}
		if err != nil {
			p.fail("handover", "%v", err)
		}
	case "partition":
		// With the witness, the old Raft leader would continue alone, where no client reaches it.
		p.register.setCutOff(old.Status().ID)
		p.cell.Partition([]int{i})
		p.cell.CutClients(i)
		time.Sleep(p.Lease)
		fallthrough
	case "kill":
		p.cell.Kill(i)
		time.Sleep(2 * time.Second)
		p.cell.Heal()
		p.register.setCutOff("")
		p.cell.Restart(i)
		p.awaitReady()
		time.Sleep(4 * time.Second) // for the clients to reconnect
	}
	time.Sleep(2500 * time.Millisecond) // A new Raft leader may wait 2 s for the clients' caches.
}
