package sim

import (
	"time"
)

// The critical moments of a close or a takeover last for milliseconds, so random faults of the store hardly ever meet them.

// The phases of the head that end a cell.
const (
	deadHead   = "dead"
	closedHead = "closed"
)

// storeTrap lets one call of the store fail, and tells the operator of that moment. The mutex of fleetMirror guards it.
type storeTrap struct {
	phase  string // calls count from the first write of a head in this phase; "" if they count already
	skip   int    // how many more calls pass
	fate   callFate
	sprung chan *replica // cap 1: the caller

	lateWrites []func() // of replicas that miss the store; they arrive when the trap springs
}

// setTrap aims a fault at one of the next calls of the replicas, counted from a phase of the head or from now.
func (f *fleet) setTrap(phase string, calls int) (sprung <-chan *replica) {
	f.expectLateSaves()
	t := &storeTrap{phase: phase, skip: f.rng.IntN(calls), sprung: make(chan *replica, 1), fate: callFate{
		fault:   pick(f.rng, mirrorWorks, mirrorDown, mirrorHangs, mirrorFlaky, mirrorFlaky, mirrorFlaky),
		delay:   upTo(f.rng, pick(f.rng, 50*time.Millisecond, mirrorLateMax)),
		outcome: pick(f.rng, answerLost, executedLate, answerLate),
	}}
	f.logf("a trap waits for %q and %d calls: %+v", phase, t.skip, t.fate)
	f.mirror.mu.Lock()
	defer f.mirror.mu.Unlock()
	f.mirror.trap = t
	return t.sprung
}

func (f *fleet) removeTrap() {
	f.mirror.mu.Lock()
	defer f.mirror.mu.Unlock()
	f.mirror.trap = nil
}

// springs takes a call that is about to reach the store, and reports whether the trap catches it. A Load has no value.
func (t *storeTrap) springs(name string, value []byte) bool {
	if name == headName && parseHead(value).Phase == t.phase {
		t.phase = ""
	}
	if t.phase == "" {
		t.skip--
	}
	return t.skip < 0
}

// meetTrap returns the fate of a call that would otherwise have the given one. write is nil for a Load.
func (l mirrorLink) meetTrap(fate callFate, name string, value []byte, write func()) callFate {
	m := l.fleet.mirror
	m.mu.Lock()
	defer m.mu.Unlock()
	switch t, isClient := m.trap, l.replica.version == (version{}); {
	case t == nil || isClient || l.dead.Load():
	case l.replica.missesMirror.Load():
		if write != nil {
			t.lateWrites = append(t.lateWrites, write)
		}
	case t.springs(name, value):
		for _, write := range t.lateWrites {
			time.AfterFunc(upTo(m.rng, 50*time.Millisecond), write)
		}
		l.fleet.logf("the trap catches %s at %s", l.replica, name)
		m.trap = nil
		t.sprung <- l.replica
		return t.fate
	}
	return fate
}
