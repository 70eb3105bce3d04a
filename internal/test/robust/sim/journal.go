package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// A fleet with a mirror keeps a journal: numbered transactions that set and delete keys. The number alone decides what a
// transaction does, and the cell stores it. So the keys of any cell can be checked at any time, whatever the faults are:
// they must be those after some transaction, and not before the last one that a Raft leader has reported as saved,
// or that a program has learned of (durable.go).

const (
	journalDir   = "/journal"
	journalCount = journalDir + "/count"
	journalKeys  = 100
	journalPace  = 1500 * time.Millisecond
)

// journal is safe for concurrent use.
type journal struct {
	mu        sync.Mutex
	saved     savedEntry
	setBackAt time.Time // reports about earlier transactions are void
}

// savedEntry is the last transaction that the mirror must have.
type savedEntry struct {
	number int
	why    string
}

// journalEntry is an acknowledged transaction.
type journalEntry struct {
	number   int
	revision uint64
	at       time.Time
}

// applyJournalEntry changes keys as transaction n does, and returns its operations.
func applyJournalEntry(keys map[string]string, n int) []chubby.Op {
	rng := rand.New(rand.NewPCG(uint64(n), 92))
	keys[journalCount] = strconv.Itoa(n)
	ops := []chubby.Op{chubby.OpSet(journalCount, []byte(keys[journalCount]))}
	for first, i := rng.IntN(journalKeys), pick(rng, 1, 2, 3, 5, 30); i > 0; i-- {
		path := fmt.Sprint(journalDir, "/", (first+i)%journalKeys)
		if keys[path] != "" && oneIn(rng, 4) {
			delete(keys, path)
			ops = append(ops, chubby.OpDelete(path))
			continue
		}
		var value []byte
		for range 1 + rng.IntN(16) {
			value = strconv.AppendUint(value, rng.Uint64(), 36)
		}
		keys[path] = string(value)
		ops = append(ops, chubby.OpSet(path, value))
	}
	return ops
}

func (j *journal) last() savedEntry {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.saved
}

// raise notes that the mirror must have a transaction.
func (j *journal) raise(number int, why string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.raiseLocked(number, why)
}

func (j *journal) raiseLocked(number int, why string) {
	if number > j.saved.number {
		j.saved = savedEntry{number, why}
	}
}

// setBack notes that the store has gone back to a backup which has that transaction.
func (j *journal) setBack(saved int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.saved, j.setBackAt = savedEntry{saved, "is in the backup"}, time.Now()
}

// noteSaved takes the status of the Raft leader that has acknowledged the entries, and returns those that it has not saved.
func (j *journal) noteSaved(s chubby.Status, entries []journalEntry) []journalEntry {
	j.mu.Lock()
	defer j.mu.Unlock()
	for s.Mirror.Saves && len(entries) > 0 && entries[0].revision <= s.Revision && time.Since(entries[0].at) > s.Mirror.Lag {
		if entries[0].at.After(j.setBackAt) {
			j.raiseLocked(entries[0].number, "was reported as saved")
		}
		entries = entries[1:]
	}
	return entries
}

// keepJournal continues the journal through each process that is a Raft leader.
func (f *fleet) keepJournal(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, time.Second) {
		for _, p := range f.processes() {
			if p.node.Status().Role == chubby.RoleLeader {
				f.continueJournal(ctx, p)
			}
		}
	}
}

// continueJournal checks the keys of p's cell, and adds transactions while p leads that cell.
func (f *fleet) continueJournal(ctx context.Context, p *process) {
	keys, epoch, ok := f.readJournal(ctx, p)
	var unsaved []journalEntry
	for n, _ := strconv.Atoi(keys[journalCount]); ok; n++ {
		f.awaitResume(ctx)
		follows := chubby.IfValue([]byte(keys[journalCount]))
		if n == 0 {
			follows = chubby.IfAbsent()
		}
		call, cancel := context.WithTimeout(ctx, 2*time.Second)
		result, err := p.node.Txn(call, chubby.Txn{If: []chubby.Cond{chubby.At(journalCount, follows)}, Then: applyJournalEntry(keys, n+1)})
		if cancel(); err == nil && result.Succeeded {
			f.noteShown(n+1, p.id, "Txn")
		}
		unsaved = append(unsaved, journalEntry{n + 1, result.Revision, time.Now()})
		pause(ctx, journalPace)
		s := p.node.Status()
		if ok = err == nil && result.Succeeded && s.Epoch == epoch && s.Role == chubby.RoleLeader && !p.link.dead.Load(); ok {
			unsaved = f.mirror.journal.noteSaved(s, unsaved)
		}
	}
}

// readJournal returns the journal's keys in p's cell, after it has checked them.
func (f *fleet) readJournal(ctx context.Context, p *process) (keys map[string]string, epoch uint64, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	before, epoch := f.mirror.journal.last(), p.node.Status().Epoch
	tree, err := p.node.GetTree(ctx, journalDir)
	if err != nil && !errors.Is(err, chubby.ErrNotFound) || p.link.dead.Load() {
		return nil, 0, false
	}
	keys, want := make(map[string]string), make(map[string]string)
	for e := range tree.All() {
		keys[e.Path] = string(e.Data)
	}
	count, _ := strconv.Atoi(keys[journalCount]) // An empty journal has no count.
	for n := range count {
		applyJournalEntry(want, n+1)
	}
	if !maps.Equal(keys, want) {
		f.errorf("%s has other keys than transaction %d of the journal has left", p.id, count)
		return nil, 0, false
	}
	f.checkJournalNumber(p.id, count, before)
	f.noteShown(count, p.id, "GetTree")
	return keys, epoch, true
}

// checkJournalNumber fails the test if a read lacks a transaction that the mirror had before it began, and still has.
func (f *fleet) checkJournalNumber(reader string, got int, before savedEntry) {
	if got < min(before.number, f.mirror.journal.last().number) && !f.ledger.allowsTwoLeaders() {
		f.errorf("%s has the journal up to transaction %d, although %d %s", reader, got, before.number, before.why)
		f.mirror.journal.setBack(0) // Report it only once.
	}
}
