package storage

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// load verifies the whole log, and compares it with the mark, the term and the newest snapshot.
// With Config.Lossy, damage is no error: the log then ends before the first damaged entry, and the
// damaged part stays in the file.
func (l *logStore) load() error {
	b, err := readRecord(l.store.file, keyMark)
	if err != nil {
		return err
	}
	var ok bool
	l.mark, ok = decodeMark(b)
	if !ok {
		return damagedf(LogFileName, "record %q has no known form", keyMark)
	}
	first, err := l.store.file.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the log's first index: %w", err)
	}
	last, err := l.store.file.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log's last index: %w", err)
	}
	l.highestStored = max(last, l.mark.index)
	snap, snapTerm := l.store.snap.newestIndex(), l.store.snap.newestTerm()
	switch {
	case first > 1 && first-1 > snap:
		l.damage = damagedf(LogFileName, "the log begins at %d, but the newest snapshot ends at %d", first, snap)
		last = 0 // the entries do not continue the snapshot, so they are useless
	case l.mark.snap > snap:
		l.damage = damagedf(snapFileName, "the snapshot of index %d is missing, the newest is of index %d",
			l.mark.snap, snap)
	case l.mark.index > last && !l.store.syncKeeper.mayLackEntries():
		l.damage = damagedf(LogFileName, "entry %d is missing, the log ends at %d", l.mark.index, last)
	}
	if l.damage != nil && !l.store.config.Lossy {
		return l.damage
	}
	if last == 0 {
		return nil
	}
	// A crash may have kept raft from dropping the log that an installed snapshot replaces. Such a
	// log ends before the snapshot, or has uncommitted entries that conflict with it. If it stayed,
	// the log would have a gap or disagree with the applied state.
	begins, stale := first, last < snap
	if stale {
		l.sizes = make([]uint32, last-first+1) // the log is dropped unread
	} else {
		begins, stale, err = l.scanEntries(first, last, snap, snapTerm)
		if err != nil {
			if !l.store.config.Lossy {
				return err
			}
			l.damage = err
		}
	}
	if len(l.sizes) > 0 {
		l.first.Store(begins)
		l.last.Store(begins + uint64(len(l.sizes)) - 1)
	}
	switch {
	case stale:
		l.store.config.Logger.Info("dropping the log that a snapshot replaced",
			"first", first, "last", last, "snapshot", snap)
		return l.deleteEntries(begins, last)
	case begins > first && !l.store.config.Lossy:
		return l.store.runWrite("delete", func() error { return l.store.file.DeleteRange(first, begins-1) })
	}
	return nil
}

// scanEntries verifies the entries from first to last, and records their sizes. It stops at the
// first damaged entry, unless that is before the newest snapshot's last entry. Such entries serve
// only members that lag, so the log then begins after the damaged one. disagrees reports that the
// snapshot's last entry has another term in the log.
func (l *logStore) scanEntries(first, last, snap, snapTerm uint64) (begins uint64, disagrees bool, err error) {
	begins = first
	next := first
	var term uint64
	accept := func(index uint64, e *raft.Log, chain uint64) error {
		before := &l.chain
		if next == begins {
			before = nil
		}
		if index != next {
			return damagedf(LogFileName, "entry %d is missing", next)
		}
		if err := l.verifyEntry(e, chain, before, term); err != nil {
			return err
		}
		term, l.chain = e.Term, chain
		disagrees = disagrees || index == snap && term != snapTerm
		size := entryBytes(e)
		l.sizes = append(l.sizes, size)
		l.bytes += int64(size)
		next++
		return nil
	}
	// The quick pass only accepts entries. If it fails, the loop below reads the same entry again,
	// and decides what the damage means.
	_ = l.store.visitStoredEntries(func(index uint64, e *raft.Log) error {
		chain, err := checkStoredSum(index, e)
		if err != nil {
			return err
		}
		return accept(index, e, chain)
	})
	var e raft.Log
	for next <= last {
		chain, err := l.readWatched(next, &e)
		if errors.Is(err, raft.ErrLogNotFound) {
			err = damagedf(LogFileName, "entry %d is missing", next)
		} else if err == nil {
			err = accept(next, &e, chain)
		}
		if err != nil && (next < snap || next == snap && l.store.config.Lossy) {
			l.store.config.Logger.Warn("leaving out the beginning of the log, which a snapshot covers",
				"first", begins, "last", next, "err", err)
			next++
			begins, l.sizes, l.bytes = next, nil, 0
		} else if err != nil {
			return begins, disagrees, err
		}
	}
	return begins, disagrees, nil
}

// verifyEntry checks an intact entry against the previous entry's term and chain checksum (unless
// before is nil), against the mark, and against the current term.
func (l *logStore) verifyEntry(e *raft.Log, chain uint64, before *uint64, term uint64) (err error) {
	i := e.Index
	current, _ := l.store.vote.termAndVoted()
	switch {
	case e.Term < term:
		err = damagedf(LogFileName, "entry %d has term %d after term %d", i, e.Term, term)
	case before != nil && chain != chainSum(*before, entrySum(e.Index, e.Term, e.Type, e.Data)):
		err = damagedf(LogFileName, "entry %d does not follow entry %d", i, i-1)
	case i == l.mark.index && chain != l.mark.chain:
		err = damagedf(LogFileName, "entry %d is not the one that was stored last", i)
	case e.Term > current:
		err = damagedf(LogFileName, "entry %d has term %d, but the current term is %d", i, e.Term, current)
	}
	return err
}
