package fence

import (
	"fmt"
	"strings"
	"sync"
)

// Guard belongs to a resource. It remembers the newest sequencer of a lock that it has seen, and refuses older ones. Make one with
// [New]. A Guard must not be copied after its first use. Its methods may be called by several goroutines.
//
// The zero Guard is ready for use too. It accepts every lock of every cell, and remembers a sequencer for each of them as long as
// it lives. So the resource must compare Cell, Path and Mode itself before it calls Check.
//
// A Guard knows only what it has seen. Until the first request of a new holder arrives, a late request of the old holder passes. So
// a new holder sends its sequencer with a request before it reads what it is going to change.
//
// A Guard forgets everything when its process ends. If the resource outlives the process, store the newest sequencer beside the
// data, in the same step, and give it to Check when the process starts again.
type Guard struct {
	want   *lock  // the only lock that it accepts; nil: any
	shared bool   // whether it also accepts holders that share the lock
	memory *Guard // whose newest counts; nil: its own

	mu     sync.Mutex
	newest map[lock]Sequencer
}

type lock struct{ cell, path string }

// New makes a Guard for a resource that one exclusive lock protects: the one at path in cell. If a request has the sequencer of
// another lock, or of a process that only shares this one, Check returns [ErrWrongLock].
//
// The cell is the name in Options.Cell of the nodes. "" means "local", as there. The path has any form in which a program can give
// it to Lock, Campaign or RunLeader, such as "a/b" for "/a/b". If no lock can have this path, no lock's sequencer passes.
//
// If processes share the lock, see [Guard.Shared].
func New(cell, path string) *Guard {
	if cell == "" {
		cell = "local"
	}
	return &Guard{want: &lock{strings.Clone(cell), clean(cell, path)}}
}

// clean brings a path that a lock can have to the form "/a/b", which sequencers have. Others stay, or become some path that no
// sequencer has.
func clean(cell, path string) string {
	path = "/" + strings.TrimSuffix(strings.TrimPrefix(path, "/"), "/")
	for _, name := range []string{cell, "local"} { // "/ls/local/a" is the full name of "/a" in every cell
		if inner, ok := strings.CutPrefix(path, "/ls/"+name+"/"); ok {
			return "/" + inner
		}
	}
	return path
}

// Shared returns a second Guard for the same resource, which also accepts the holders of a shared lock. Both have one memory: each
// refuses a sequencer that is older than the newest one that either of them has seen.
//
// For example, let processes that read hold the lock as shared, and those that write exclusively. Then the resource checks writes
// with the first Guard, and reads with the second.
func (g *Guard) Shared() *Guard {
	memory := g
	if g.memory != nil {
		memory = g.memory
	}
	return &Guard{want: g.want, shared: true, memory: memory}
}

// Check returns nil if s is at least as new as every sequencer of the same lock that the Guard has seen, and remembers s. Holders
// that share a lock have the same generation, so all of them pass.
//
// It returns:
//   - [ErrStale] if the Guard has seen a newer holder of the lock. After a restore or a recovery of the cell, and when it was
//     founded anew, the epoch is larger: then each new holder is newer than all earlier ones.
//   - [ErrWrongLock] if the Guard was made for another lock, or if s is shared and the Guard accepts only exclusive holders.
//   - [ErrBadSequencer] if s is no sequencer, such as the zero value.
func (g *Guard) Check(s Sequencer) error {
	if !s.valid() || s.Generation == 0 {
		return fmt.Errorf("%w: %v, generation %d", ErrBadSequencer, s.Mode, s.Generation)
	}
	l := lock{s.Cell, s.Path}
	if g.want != nil && (l != *g.want || s.Mode != Exclusive && !g.shared) {
		mode := "exclusive"
		if g.shared {
			mode = "exclusive or shared"
		}
		return fmt.Errorf("%w: expected %q in cell %q, %s; got %q in cell %q, %v (fence.New got the expected one)",
			ErrWrongLock, g.want.path, g.want.cell, mode, s.Path, s.Cell, s.Mode)
	}
	if g.memory != nil {
		g = g.memory
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	newest, ok := g.newest[l]
	if ok && s.Compare(newest) < 0 {
		return fmt.Errorf("%w: epoch %d, generation %d of %s; epoch %d, generation %d was seen",
			ErrStale, s.Epoch, s.Generation, s.Path, newest.Epoch, newest.Generation)
	}
	if g.newest == nil {
		g.newest = make(map[lock]Sequencer)
	}
	if ok {
		s.Cell, s.Path = newest.Cell, newest.Path
	} else { // some web frameworks reuse the memory of a request's strings
		s.Cell, s.Path = strings.Clone(s.Cell), strings.Clone(s.Path)
	}
	g.newest[lock{s.Cell, s.Path}] = s // an assignment also replaces the strings of the key
	return nil
}
