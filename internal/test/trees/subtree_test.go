package trees

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A Subtree of any size has the right files and checksum after changes, which leave the old Subtree alone.
func TestSubtreeAgreesWithMap(t *testing.T) {
	for _, size := range []int{0, 1, 15, 16, 225, 226} { // around full nodes of the index
		rng := rand.New(rand.NewPCG(uint64(size), 0))
		model := make(map[string]uint64)
		for i := range size {
			model[fmt.Sprint("/", 2*i+1)] = 1
		}
		tree := subtreeOf(model)
		for revision := uint64(2); revision < 12; revision++ {
			old, oldModel := tree, maps.Clone(model)
			update := state.SubtreeUpdate{OnlyChanges: true}
			for _, i := range rng.Perm(2*size + 2)[:size/2+1] {
				if path := fmt.Sprint("/", i); rng.IntN(3) > 0 {
					update.Deleted = append(update.Deleted, path)
					delete(model, path)
				} else {
					update.AddFile(fileAt(path, revision))
					model[path] = revision
				}
			}
			tree = old.Apply(&update)
			wantSubtree(t, &tree, model)
			wantSubtree(t, &old, oldModel)
		}
	}
}

func fileAt(path string, revision uint64) *command.Entry {
	return &command.Entry{Path: path, Stat: command.Stat{Instance: 1, Generation: revision, Revision: revision}}
}

func subtreeOf(revisions map[string]uint64) state.Subtree {
	var whole state.SubtreeUpdate
	for path, revision := range revisions {
		whole.AddFile(fileAt(path, revision))
	}
	return new(state.Subtree).Apply(&whole)
}

func wantSubtree(t *testing.T, got *state.Subtree, revisions map[string]uint64) {
	t.Helper()
	want := subtreeOf(revisions)
	if diff := got.Diff(&want); len(diff) > 0 || got.Sum != want.Sum || got.Len() != len(revisions) {
		t.Fatalf("got %d files with the sum %x, want %d with %x; these differ: %v", got.Len(), got.Sum, len(revisions), want.Sum, diff)
	}
}
