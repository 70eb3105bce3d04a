// Package epoch begins a cell anew, in another epoch and with one member. The state comes from all that one node has, when most of
// the others are lost for good (Recover), or from a backup (Write, Restore).
//
// The package starts no goroutines. Each call works in its caller's goroutine, on the files of a closed node. It takes a store's
// configuration, and takes or makes an immutable state.
//
// # Why nothing of the old cell is valid in the new one
//
// state.NewEpoch ends all sessions in one step, so that no waiter is granted a lock that another session has lost. It also clears
// the lock-delays, and moves the revision far ahead. The leap is needed because Restore goes back in time. The old cell gave out
// revisions after the backup, and clients keep them: in conditions, in handles, and as the place where a watch continues. A cell
// that counted on from the backup's revision would give the same numbers to other things, and a condition would be true that must
// be false. Sequencers are protected by their epoch, but these numbers have none. So the revision begins anew by the clock, see
// revisionNow.
//
// The old cell cannot change the new one either. A cell's id is a hash over its epoch and the server ids of its founders, each with
// its incarnation. The hello of every stream names this id and the server addressed. Old members that come back may be a majority
// of their own cell. Both cells then run side by side, and the epoch in every sequencer tells a resource which is the newer.
//
// # Why a crash leaves the old node or the new one
//
// Everything is read before anything is written. storage.Store.BeginEpoch then writes the vote, the snapshot, and the identity, in
// this order. The snapshot carries its epoch, and is invisible to a node of another epoch. So the identity's write, one transaction,
// changes everything at once: the epoch, the incarnation, the only founder, and which snapshot counts. The snapshot's index is above
// the log's end, so the next open drops the log, as it does after an installed snapshot.
package epoch

import (
	"io"
	"time"

	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/storage"
)

// Now is the epoch of a cell that is founded now.
func Now() uint64 { return uint64(max(time.Now().UnixMilli(), 1)) }

// after is the epoch of a cell that takes the place of one of epoch old. Two cells that take the place of the same one have
// different epochs if the clocks of the machines tell which came later.
func after(old uint64) uint64 { return max(old+1, Now()) }

// revisionNow is the revision with which a cell begins that takes the place of another one now: 1,024 for each millisecond since
// 1970, which is more than any cell uses up: it would have to make a million changes a second all its life. So it is above
// whatever was given before, by the old cell and by others that took its place.
//
// It goes by the clock and not by a fixed step because a backup can be restored twice. Both cells would begin with the same
// revision, and what was read in the first would be a condition on something else in the second. Worse, if the clock is behind the
// backup's epoch, both have the epoch old+1: a holder of the first and one of the second would have the same sequencer. By the
// clock the later cell has the greater generations, and resources side with it. Where the clock is behind the old revision as
// well, NewEpoch adds up both and a step, which also grows with the clock.
func revisionNow() uint64 {
	now := time.Now()
	if now.Year() < 1990 {
		return 0 // nobody has set this clock
	}
	return uint64(now.UnixMilli()) << 10
}

// begin makes of a state the one with which the cell goes on in a new epoch; others are told to find its member at addr. term is
// at least every term that the member's store has seen.
func begin(root *state.State, term uint64, addr string) (storage.Succession, error) {
	next, err := root.NewEpoch(after(root.Epoch()), max(term, root.Term(), 1), revisionNow())
	if err != nil {
		return storage.Succession{}, err
	}
	return storage.Succession{Epoch: next.Epoch(), Index: next.Index(), Term: next.Term(), Addr: addr, Write: func(w io.Writer) error {
		_, err := next.WriteTo(w)
		return err
	}}, nil
}
