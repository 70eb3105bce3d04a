package sim

import (
	"net"
	"time"

	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

// Every second fleet has ReleaseOnCrash. There each process that is killed leaves a proof, whatever
// the step is, and the weather delays proofs and breaks lifelines. The ledger notices if a process
// that lives loses its leadership early. The step below judges how soon the next leader begins.

const (
	provedWithin = 4 * time.Second // from the arrival of a proof, with an election of the cell and a witness
	leaseAtLeast = 8 * time.Second // what is left of the default lease when its holder dies
)

// SocketOf implements lifeline.Network.
func (l *link) SocketOf(c net.Conn) (lifeline.Socket, error) {
	return l.host.SocketOf(c.(linkConn).Conn)
}

// leaveProof has the kernel of a killed process close its lifelines, if it has any. It reports whether
// it does; the other connections then end when the node has stopped.
func (l *link) leaveProof() bool {
	if l.fleet.mix.releaseOnCrash {
		l.host.Die(hook.Killed)
	}
	return l.fleet.mix.releaseOnCrash
}

func releasesOnCrash(f *fleet) bool { return f.mix.releaseOnCrash }

// serviceLeader returns the process that leads the service, or nil.
func (l *ledger) serviceLeader() *process {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p, work := range l.leaders {
		if work.Err() == nil && !p.link.dead.Load() {
			return p
		}
	}
	return nil
}

// killServiceLeader ends the elected process in one of four ways, and judges when the next one leads.
func (f *fleet) killServiceLeader() {
	var victim *process
	covered := func() bool {
		victim = f.ledger.serviceLeader()
		return victim != nil && len(victim.node.CrashStatus().Lifelines) == min(len(f.replicas())-1, 2)
	}
	if !f.await(covered) {
		f.fatal("the service has no leader with its lifelines")
	}
	r := victim.link.replica
	way := pick(f.rng, "proof", "late proof", "broken lifelines", "power cut")
	f.count("death with " + way)
	f.note("%s dies: %s", r, way)
	least, most := time.Duration(0), provedWithin
	how := killed
	switch way {
	case "late proof":
		least = upTo(f.rng, 3*time.Second)
		most += least
		f.net.Partition([]string{r.host})
		time.AfterFunc(least, f.net.Heal)
	case "broken lifelines":
		victim.link.dead.Store(true) // so that it arms no new ones
		for _, other := range f.replicas() {
			f.net.Reset(r.host, other.host)
		}
		least, most = leaseAtLeast, healTime
	case "power cut":
		least, most, how = leaseAtLeast, healTime, powerCut
	}
	died := time.Now()
	stopping := make(chan struct{})
	go func() { // a node may need seconds to stop, and its successor need not wait for that
		defer close(stopping)
		f.stop(r, how)
	}()
	poll(most, 10*time.Millisecond, func() bool {
		next := f.ledger.serviceLeader()
		return next != nil && next != victim
	})
	took := time.Since(died)
	<-stopping
	if took < least || took > most {
		f.wrong("%s died with %s, and the next leader began after %v, not %v to %v", r, way, took, least, most)
	}
	if f.mix.diskless() {
		r = f.replacePod(r, how)
	}
	f.startAll([]*replica{r})
}
