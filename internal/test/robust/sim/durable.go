package sim

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// With a mirror, each write that was confirmed or seen is in every later cell. The ledger keeps the confirmed writes
// through each loss of a cell. All programs also look at the journal, whose last number they report to journal.go.
// That promise has three limits: a relaxed Sync, a store that loses writes, and with Join a save that takes too long.

// savePatience is how long a cell with Join waits for a save.
const savePatience = 2 * time.Second

// durability says whether what a program learns now must be in every later cell. It is safe for concurrent use.
type durability struct {
	mu     sync.Mutex
	endsAt time.Time // zero while no end is in sight
}

// endAfter ends the promise after d at the latest, until resume.
func (p *durability) endAfter(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if end := time.Now().Add(d); p.endsAt.IsZero() || end.Before(p.endsAt) {
		p.endsAt = end
	}
}

// resume is called when a whole cell has saved its writes, and all faults are over.
func (p *durability) resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.endsAt = time.Time{}
}

func (p *durability) holds() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.endsAt.IsZero() || time.Now().Before(p.endsAt)
}

// savesFirst reports whether the fleet's writes wait for its mirror.
func savesFirst(f *fleet) bool { return f.mirror != nil && f.config.sync == chubby.SyncAlways }

// isDurable reports whether a write that is confirmed or seen now must be in every later cell.
func (f *fleet) isDurable() bool { return savesFirst(f) && f.mirror.durability.holds() }

// expectLateSaves is called before a fault that can delay a save. A cell with Join may then confirm writes from its
// quorum, but only after it has waited. The margin covers a save that has just begun.
func (f *fleet) expectLateSaves() {
	if f.mirror != nil && !f.config.noJoin {
		f.mirror.durability.endAfter(savePatience - 100*time.Millisecond)
	}
}

// awaitHangingCalls is called when the store works again. Writes may wait for a call that still hangs, so the fault
// lasts until that call has timed out.
func (f *fleet) awaitHangingCalls() {
	if savesFirst(f) {
		poll(loadTime, 200*time.Millisecond, func() bool { return f.mirror.hanging.Load() == 0 })
	}
}

// noteShown records that a program has learned of a transaction of the journal.
func (f *fleet) noteShown(number int, who, call string) {
	if f.isDurable() {
		f.mirror.journal.raise(number, "was shown to "+who+" by "+call)
	}
}

// observeJournal reports the journal's events, until ctx ends or the load is stopped.
func (f *fleet) observeJournal(ctx context.Context, id string, c *chubby.Client) {
	ctx, cancel := f.mirror.contenders.untilStopped(ctx)
	defer cancel()
	for e, err := range c.Observe(ctx, journalCount) {
		if err == nil {
			f.noteShown(numberIn(e), id, "Observe")
		}
	}
}

// pollJournal reads the journal's number, until ctx ends or the load is stopped. The whole fleet reads about once a second.
func (f *fleet) pollJournal(ctx context.Context, id string, c *chubby.Client) {
	ctx, cancel := f.mirror.contenders.untilStopped(ctx)
	defer cancel()
	for ; ctx.Err() == nil; pause(ctx, time.Duration(len(f.replicas())+1)*time.Second) {
		call, cancel := context.WithTimeout(ctx, time.Second)
		if e, err := c.FastGet(call, journalCount); err == nil {
			f.noteShown(numberIn(e), id, "FastGet")
		}
		for range 2 { // A node caches what it reads twice.
			before := f.mirror.journal.last()
			if e, err := c.Get(call, journalCount); err == nil {
				if f.isDurable() {
					f.checkJournalNumber(id, numberIn(e), before)
				}
				f.noteShown(numberIn(e), id, "Get")
			}
		}
		cancel()
	}
}

func numberIn(e chubby.Entry) int {
	n, _ := strconv.Atoi(string(e.Data)) // An empty journal has no count.
	return n
}

// checkWriteWaits fails the test if the replica confirms a write, although the store takes none.
func (f *fleet) checkWriteWaits(r *replica) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	if _, err := r.process.Load().node.Set(ctx, servedPath, nil); err == nil {
		f.fatalf("%s confirms a write while the store fails", r)
	}
}
