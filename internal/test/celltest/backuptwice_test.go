package celltest

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/hook"
)

// Goal: of two cells that were restored from one backup, the later one gives no number that the earlier one gave, and a
// resource sides with it. Method: the same is done in both, one after the other, so that they would count alike. The
// backup is from the bubble's present, and from its future: then the clock does not lead to a newer epoch.
func TestRestoreTwice(t *testing.T) {
	source := openNode(t, chubby.Options{})
	mustSet(t, source, "/a", "backed up")
	ahead := mustBackup(t, source)
	if err := source.Close(); err != nil {
		t.Fatal(err)
	}
	for name, backup := range map[string][]byte{"now": nil, "ahead of the clock": ahead} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if backup == nil {
					n := openNode(t, chubby.Options{})
					mustSet(t, n, "/a", "backed up")
					backup = mustBackup(t, n)
				}
				var guard fence.Guard
				first := restoreAndUse(t, backup, &guard, used{})
				time.Sleep(time.Second)
				second := restoreAndUse(t, backup, &guard, first)
				// And a backup of what was restored.
				time.Sleep(time.Second)
				third := restoreAndUse(t, second.backup, &guard, second)
				time.Sleep(time.Second)
				restoreAndUse(t, second.backup, &guard, third)
			})
		})
	}
}

// used is what a cell has given to those who used it.
type used struct {
	sequencer   fence.Sequencer
	generations []uint64
	backup      []byte
}

// restoreAndUse restores a cell and uses it, with what others remember of the one before.
func restoreAndUse(t *testing.T, backup []byte, guard *fence.Guard, before used) (u used) {
	t.Helper()
	o := chubby.Options{Hooks: &hook.Hooks{Disk: new(hook.Disk)}}
	if err := chubby.Restore(bytes.NewReader(backup), o); err != nil {
		t.Fatal(err)
	}
	n := openNode(t, o)
	defer n.Close()
	ctx := within(t, time.Minute)
	u.sequencer = mustLock(t, n, "/lock").Sequencer() // first, or what is wrong below would move it
	for i := range 10 {
		s, err := n.Set(ctx, "/a", fmt.Append(nil, i))
		if err != nil {
			t.Fatal(err)
		}
		u.generations = append(u.generations, s.Generation)
		for _, g := range before.generations {
			if _, err := n.Set(ctx, "/a", nil, chubby.IfGeneration(g)); !errors.Is(err, chubby.ErrConflict) {
				t.Errorf("generation %d of the cell before, after %d of this one: %v", g, s.Generation, err)
			}
		}
	}
	if err := guard.Check(u.sequencer); err != nil {
		t.Errorf("the resource refuses the holder: %v", err)
	}
	if before.generations != nil {
		if err := guard.Check(before.sequencer); !errors.Is(err, fence.ErrStale) {
			t.Errorf("the resource takes %v after %v: %v", before.sequencer, u.sequencer, err)
		}
		if err := n.CheckSequencer(ctx, before.sequencer); !errors.Is(err, chubby.ErrStaleSequencer) {
			t.Errorf("the cell takes %v beside %v: %v", before.sequencer, u.sequencer, err)
		}
		for _, err := range n.Watch(ctx, "/", chubby.WatchOptions{From: before.generations[0]}) {
			if !errors.Is(err, chubby.ErrLagged) {
				t.Errorf("a watch from a revision of the cell before: %v", err)
			}
			break
		}
	}
	u.backup = mustBackup(t, n)
	return u
}
