package held

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// rig is a state machine and the table of its changes. Its keys /a/x, /a/y and /b have the released value "old".
type rig struct {
	*Table
	t         *testing.T
	machine   *state.Machine
	revisions []uint64 // of the later writes
}

func newRig(t *testing.T) *rig {
	r := &rig{Table: New(), t: t, machine: state.NewMachine(state.New("orders", 7))}
	for _, path := range []string{"/a/x", "/a/y", "/b"} {
		r.set(path, "old")
	}
	r.Release(r.machine.State().Revision())
	r.revisions = nil
	return r
}

func (r *rig) apply(c command.Command) {
	before := r.machine.State()
	if _, err := r.machine.Apply(before.Index()+1, 1, command.Append(nil, &c)); err != nil {
		r.t.Fatal(err)
	}
	root, events := r.machine.Publish()
	r.Add(before, events, time.Duration(len(r.revisions)))
	r.revisions = append(r.revisions, root.Revision())
}

func (r *rig) set(path, value string) {
	r.apply(command.Command{Kind: command.KindSet, Path: path, Data: []byte(value)})
}

// describe lists the held paths of the newest state. A path has its previous value after "=", and "/*" if only its children are held.
func (r *rig) describe() string {
	var held []string
	for _, path := range []string{"/", "/a", "/a/x", "/a/y", "/b", "/b/.candidates/1"} {
		revision := r.machine.State().Revision()
		previous, _, ok := r.Previous(path)
		switch {
		case ok:
			held = append(held, fmt.Sprintf("%s=%.9s", path, previous.Data))
		case r.Holds(path, revision, command.ReachEntry) != nil:
			held = append(held, path)
		case r.Holds(path, revision, command.ReachTree) != nil:
			held = append(held, strings.TrimSuffix(path, "/")+"/*")
		}
	}
	return strings.Join(held, " ")
}

// The table holds exactly the paths of the unreleased changes, and is empty after the last release.
func TestTableHoldsUnreleasedChanges(t *testing.T) {
	const all = "/ /a /a/x /a/y /b"
	snapshot := func(r *rig) { r.set("/a/x", "1"); r.AddUnknown(r.revisions[0]) }
	for name, tt := range map[string]struct {
		steps func(*rig)
		want  string
	}{
		"nothing":                 {func(*rig) {}, ""},
		"a write":                 {func(r *rig) { r.set("/a/x", "1") }, "/* /a/* /a/x=old"},
		"a deletion":              {func(r *rig) { r.apply(command.Command{Kind: command.KindDelete, Path: "/b"}) }, "/* /b=old"},
		"two writes":              {func(r *rig) { r.set("/b", "1"); r.set("/b", "2") }, "/* /b=old"},
		"one is saved":            {func(r *rig) { r.set("/b", "1"); r.set("/b", "2"); r.Release(r.revisions[0]) }, "/* /b=1"},
		"another key":             {func(r *rig) { r.set("/a/x", "1"); r.set("/b", "1"); r.Release(r.revisions[0]) }, "/* /b=old"},
		"a sibling":               {func(r *rig) { r.set("/a/x", "1"); r.set("/a/y", "1"); r.Release(r.revisions[0]) }, "/* /a/* /a/y=old"},
		"early release":           {func(r *rig) { r.Release(r.machine.State().Revision() + 1); r.set("/b", "1") }, ""},
		"old release":             {func(r *rig) { r.set("/b", "1"); r.Release(r.revisions[0]); r.Release(1) }, ""},
		"a snapshot":              {snapshot, all},
		"a snapshot, and a write": {func(r *rig) { snapshot(r); r.set("/b", "1") }, all},
		"a saved snapshot":        {func(r *rig) { snapshot(r); r.set("/b", "1"); r.Release(r.revisions[0]) }, "/* /b=old"},
		"named paths": {
			func(r *rig) { snapshot(r); r.set("/b", "1"); r.Narrow(r.Unknown(), []string{"/a/x"}) }, "/* /a/* /a/x /b=old",
		},
		"a named path is written again": {
			func(r *rig) { snapshot(r); r.set("/a/x", "2"); r.Narrow(r.Unknown(), []string{"/a/x"}) }, "/* /a/* /a/x",
		},
		"the paths of an earlier snapshot": {
			func(r *rig) {
				snapshot(r)
				r.set("/b", "1")
				r.AddUnknown(r.revisions[1])
				r.Narrow(r.revisions[0], nil)
			}, all,
		},
		"a flood": {func(r *rig) {
			for range bytesMax>>18 + 1 {
				r.set("/b", strings.Repeat("x", 1<<18))
			}
		}, all},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			tt.steps(r)
			if got := r.describe(); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
			last := r.machine.State().Revision()
			moved := r.Holds("/", last, command.ReachTree)
			if r.Release(last); moved != nil && !life.IsClosed(moved) {
				t.Error("the release wakes nobody")
			}
			if r.Oldest() != 0 || r.Unknown() != 0 || len(r.mu.paths) != 0 || len(r.mu.queue) != 0 || r.mu.bytes != 0 {
				t.Errorf("after the last release, the table has %v, %v and %d bytes", r.mu.paths, r.mu.queue, r.mu.bytes)
			}
		})
	}
}

// A state from before a change may be shown, and the time of a previous entry is that of the oldest change.
func TestTableShowsEarlierStates(t *testing.T) {
	r := newRig(t)
	for _, value := range []string{"1", "2", "3"} {
		r.set("/b", value)
	}
	r.Release(r.revisions[0])
	if r.Holds("/b", r.revisions[0], command.ReachEntry) != nil || r.Holds("/b", r.revisions[1], command.ReachEntry) == nil {
		t.Error("want only the second revision to be held")
	}
	if _, currentAt, _ := r.Previous("/b"); currentAt != 1 {
		t.Errorf("got the time %d, want 1", currentAt)
	}
}

// The changes in a snapshot are older than the snapshot, so no unreleased state may show their paths.
func TestTableHoldsNamedPathsBeforeSnapshot(t *testing.T) {
	r := newRig(t)
	r.set("/b", "1")
	r.set("/a/x", "1")
	r.AddUnknown(r.revisions[1])
	r.Narrow(r.Unknown(), []string{"/b"})
	if r.Holds("/b", r.revisions[0], command.ReachEntry) == nil || r.Oldest() > r.revisions[0] {
		t.Errorf("the write of revision %d counts as released, and the oldest is %d", r.revisions[0], r.Oldest())
	}
}

// A release overtakes the first of two writes that are applied together. That write is then the previous entry.
func TestTableShowsWriteThatReleaseHasOvertaken(t *testing.T) {
	r := newRig(t)
	before := r.machine.State()
	r.Release(before.Revision() + 1)
	for i, value := range []string{"1", "2"} {
		c := command.Command{Kind: command.KindSet, Path: "/b", Data: []byte(value)}
		if _, err := r.machine.Apply(before.Index()+1+uint64(i), 1, command.Append(nil, &c)); err != nil {
			t.Fatal(err)
		}
	}
	_, events := r.machine.Publish()
	r.Add(before, events, 0)
	if got, want := r.describe(), "/* /b=1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Paths names each held path once, and refuses where the list would be incomplete.
func TestTableNamesItsPaths(t *testing.T) {
	r := newRig(t)
	for _, path := range []string{"/b", "/a/x", "/b", "/a/y"} {
		r.set(path, "1")
	}
	if got, ok := r.Paths(r.revisions[2], 100); !ok || !slices.Equal(got, []string{"/b", "/a/x"}) {
		t.Errorf("got %q, %v", got, ok)
	}
	if got, ok := r.Paths(r.revisions[2], 5); ok {
		t.Errorf("got %q within 5 bytes", got)
	}
	r.AddUnknown(r.revisions[3])
	if got, ok := r.Paths(r.revisions[2], 100); ok {
		t.Errorf("got %q after a snapshot", got)
	}
	r.Narrow(r.Unknown(), []string{"/b"})
	if got, ok := r.Paths(r.revisions[0], 100); !ok || !slices.Equal(got, []string{"/b"}) {
		t.Errorf("got %q, %v, want a path whose revision is not known exactly", got, ok)
	}
}

// The table counts the writes after a release against those that it has confirmed.
func TestTableCountsWriters(t *testing.T) {
	r := newRig(t)
	r.set("/a/x", "1")
	r.set("/a/y", "1")
	r.Release(r.revisions[1])
	for i, want := range []bool{false, true} {
		r.set("/b", "1")
		if got := r.HaveWritersReturned(r.revisions[2+i]); got != want {
			t.Errorf("got %v after %d of 2 writes", got, i+1)
		}
	}
}
