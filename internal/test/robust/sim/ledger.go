package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
)

const (
	ledgerDir = "/ledger" // the directory with a file for each write
	ledgerHot = "/hot"    // a file that is written and read all the time, so that caches have it
)

// ledger records the results that the programs of a fleet received, and checks each later result
// against them. It is safe for concurrent use.
type ledger struct {
	errorf    func(format string, args ...any)
	isDurable func() bool

	mu          sync.Mutex
	lossAllowed bool // the cell may lose its contents, and nodes may stop
	era         int  // grows with each change of lossAllowed; only calls within one era are checked
	split       bool // a store has lost writes or is cut off, so two nodes may lead
	writes      int
	acked       []write
	durable     []write // the acknowledged writes that must outlast the loss of a cell
	revision    uint64  // the newest acknowledged revision of ledgerHot
	leaders     map[*process]context.Context
	resource    fence.Guard
}

// write is an acknowledged write of a file below ledgerDir.
type write struct {
	path     string
	revision uint64
	at       time.Time
}

// writesUpTo returns the acknowledged writes that a node has applied if it has reached revision.
func (l *ledger) writesUpTo(revision uint64) []write {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.acked), func(w write) bool { return w.revision > revision })
}

// allowDataLoss begins a time in which the docs promise nothing about the cell's contents.
func (l *ledger) allowDataLoss() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lossAllowed, l.acked, l.revision = true, nil, 0
	l.era++
}

// forbidDataLoss ends the time that allowDataLoss began. The cell must still have the kept writes.
func (l *ledger) forbidDataLoss(kept []write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lossAllowed {
		l.lossAllowed, l.acked = false, kept
		l.era++
	}
}

// runIfChecked calls f with l.mu held, unless data loss was allowed at some time since era.
func (l *ledger) runIfChecked(era int, f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.lossAllowed && l.era == era {
		f()
	}
}

// writeOnce adds a file, or reads and changes ledgerHot. It returns nil if the cell took a write.
func (l *ledger) writeOnce(ctx context.Context, p *process) error {
	l.mu.Lock()
	l.writes++
	number, era := l.writes, l.era
	l.mu.Unlock()
	if number%2 == 0 {
		path := fmt.Sprint(ledgerDir, "/", number)
		s, err := p.node.Set(ctx, path, nil)
		if err == nil {
			w := write{path, s.Revision, time.Now()}
			l.runIfChecked(era, func() { l.acked = append(l.acked, w) })
			l.noteDurable(w)
		}
		return err
	}
	for range 2 { // a node caches what it reads twice
		l.readHot(ctx, p.id, p.node.Client)
	}
	s, err := p.node.Set(ctx, ledgerHot, nil)
	if err == nil {
		l.runIfChecked(era, func() { l.revision = max(l.revision, s.Revision) })
	}
	return err
}

func (l *ledger) noteDurable(w write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isDurable() {
		l.durable = append(l.durable, w)
	}
}

// forgetDurable is called when the mirror's store has lost writes.
func (l *ledger) forgetDurable() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.durable = nil
}

// readHot fails the test if a read of ledgerHot is older than an acknowledged write.
func (l *ledger) readHot(ctx context.Context, id string, c *chubby.Client) {
	l.mu.Lock()
	era, newest := l.era, l.revision
	l.mu.Unlock()
	e, err := c.Get(ctx, ledgerHot)
	if (err == nil || errors.Is(err, chubby.ErrNotFound)) && e.Stat.Revision < newest {
		l.runIfChecked(era, func() {
			l.errorf("%s reads revision %d after %d was acknowledged", id, e.Stat.Revision, newest)
			l.revision = 0 // report it only once
		})
	}
}

// checkWrites returns an error if a node lacks an acknowledged write, or cannot tell.
func (l *ledger) checkWrites(ctx context.Context, p *process) error {
	l.mu.Lock()
	acked := slices.Concat(l.durable, l.acked)
	l.mu.Unlock()
	entries, err := p.node.List(ctx, ledgerDir)
	if err != nil && !errors.Is(err, chubby.ErrNotFound) {
		return err
	}
	has := make(map[string]bool)
	for _, e := range entries {
		has[e.Path] = true
	}
	lost := slices.DeleteFunc(acked, func(w write) bool { return has[w.path] })
	if len(lost) > 0 {
		return fmt.Errorf("acknowledged writes are lost, first %s", lost[0].path)
	}
	return p.node.Check(ctx)
}

// leadService is the work of the service's leader, until ctx is done. No other live process may
// lead meanwhile, and a resource must accept the fencing token. Both rules hold even if the cell's
// contents are lost.
func (l *ledger) leadService(ctx context.Context, p *process, s chubby.Sequencer) {
	l.mu.Lock()
	judged := !l.split && !p.link.dead.Load()
	for other, work := range l.leaders {
		if judged && work.Err() == nil && !other.link.dead.Load() {
			l.errorf("%s and %s lead the service at the same time", other.id, p.id)
		}
	}
	if err := l.resource.Check(s); judged && err != nil {
		l.errorf("a resource refuses %s, which was just elected: %v", p.id, err)
	}
	if l.leaders == nil {
		l.leaders = make(map[*process]context.Context)
	}
	l.leaders[p] = ctx
	l.mu.Unlock()
	<-ctx.Done()
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.leaders, p)
}

func (l *ledger) isDataLossAllowed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lossAllowed
}

// allowTwoLeaders allows data loss, and also two leaders of the service, until forbidTwoLeaders.
func (l *ledger) allowTwoLeaders() {
	l.allowDataLoss()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.split = true
}

func (l *ledger) forbidTwoLeaders() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.split = false
}

func (l *ledger) allowsTwoLeaders() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.split
}
