package recipes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// withReplicas runs f with a cell of three replicas without disks.
func withReplicas(t *testing.T, f func(t *testing.T, cell *chubbytest.Cell)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Expect = 3 })
		waitReady(t, cell)
		f(t, cell)
	})
}

func waitReady(t *testing.T, cell *chubbytest.Cell) {
	t.Helper()
	for _, node := range cell.Nodes() {
		must(t, node.WaitReady(within(t, time.Minute)))
	}
}

// replaceCell restarts all replicas empty, so that revisions begin again. Remote clients cannot
// reach the new cell until cell.Heal.
func replaceCell(t *testing.T, cell *chubbytest.Cell) {
	t.Helper()
	for i := range 3 {
		cell.CutClients(i)
		cell.Crash(i)
	}
	for i := range 3 {
		cell.Restart(i)
	}
	waitReady(t, cell)
}

// A remote client that watches a group gets a member's address in a new cell, although the member
// has joined both cells at the same revision.
func TestGroupWatchYieldsMemberOfNewCell(t *testing.T) {
	withReplicas(t, func(t *testing.T, cell *chubbytest.Cell) {
		join(t, group(t, cell.Node(0)), "a", "old")
		remote, err := recipes.NewGroup(cell.Dial(), "/svc/web")
		must(t, err)
		next := watch(t, within(t, 2*time.Minute), remote)
		_, err, _ = next()
		must(t, err)

		replaceCell(t, cell)
		join(t, group(t, cell.Node(0)), "a", "new")
		cell.Heal()
		members, err, _ := next()
		must(t, err)
		if got := brief(members); got != "a=new" {
			t.Errorf("got %q, want a=new", got)
		}
	})
}
