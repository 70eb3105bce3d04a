package join

import (
	"context"
	"sync"
	"sync/atomic"
)

// findCellInOtherFamily polls the addresses that the lookup has left out for their IP family, and
// reports whether one leads to a cell. The next rounds poll that address like a caller's.
//
// Only the author of a list polls, because no other node binds before it, and a blocked family costs
// a timeout. Only a cell with a leader counts: a survivor that does not find itself in the name never
// gives up its lost cell, and would block the bootstrap.
func (r *Joiner) findCellInOtherFamily(s Planner, round map[string]PollResult) bool {
	if !s.bootstrapsByExpect() || len(s.summarizeRound(round).cells) > 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(r.config.Life.Life(), r.answerTimeout())
	defer cancel()
	var found atomic.Bool
	var polls sync.WaitGroup
	for _, name := range r.config.Join {
		for _, addr := range r.net.ResolveBothFamilies(ctx, name) {
			if _, polled := round[addr]; polled {
				continue
			}
			polls.Go(func() {
				if _, h := r.pollAddr(addr, nil); h.Err == nil && h.Cell == s.Cell && h.Led {
					r.rememberAddr(h.ID, addr)
					found.Store(true)
				}
			})
		}
	}
	polls.Wait()
	return found.Load()
}
