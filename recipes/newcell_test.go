package recipes_test

import (
	"context"
	"errors"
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
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) {
			o.Expect = 3
			o.Hooks.RevisionsFromZero.Store(true)
		})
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

// replaceCell restarts all replicas without their data, so that they bootstrap a new cell whose
// revisions start over. Remote clients cannot reach the new cell until cell.Heal.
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

// A client that uses recipes.Group for service discovery sees a server's new address after the cell
// loses all data and bootstraps again.
func TestGroupWatchYieldsMemberOfNewCell(t *testing.T) {
	// Revisions start over in the new cell, so the new address has the same revision as the old
	// one.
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

// If a cell loses its data and a new process takes over a name in the service registry, the name's
// previous owner cannot update the record.
func TestStaleGroupMemberCannotOverwriteMemberOfNewCell(t *testing.T) {
	withReplicas(t, func(t *testing.T, cell *chubbytest.Cell) {
		remote, err := recipes.NewGroup(cell.Dial(), "/svc/web")
		must(t, err)
		m := join(t, remote, "a", "old")
		replaceCell(t, cell)
		successor := group(t, cell.Node(0))
		join(t, successor, "a", "successor")
		time.AfterFunc(time.Second, cell.Heal)
		wantErr(t, m.Update(within(t, time.Minute), []byte("stale")), chubby.ErrSessionExpired)
		wantMembers(t, successor, "a=successor")
	})
}

// An hourly job that has succeeded does not run again in that hour, even if an earlier, stalled
// attempt then fails.
func TestFailedJobOfOldCellDoesNotCauseRerunInNewCell(t *testing.T) {
	// The failing attempt starts first. While it runs, the cell loses all its data, and the second
	// attempt succeeds in the new cell.
	// Locker.Run records each run in the cell. A failed run deletes its record, so that the job can
	// be retried. The failed run must not delete the record that the successful run wrote at the
	// same path in the new cell.
	withReplicas(t, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, remote := within(t, 2*time.Minute), cell.Dial()
		run := func(c *chubby.Client, job func(context.Context) error) (bool, error) {
			locker, err := recipes.NewLocker[*chubby.Lock](c, "/jobs", time.Hour)
			must(t, err)
			return locker.Run(ctx, "report", job)
		}
		succeed, errJob := func(context.Context) error { return nil }, errors.New("the job failed")
		_, err := run(remote, func(context.Context) error {
			replaceCell(t, cell)
			_, err := run(cell.Node(0).Client, succeed)
			must(t, err)
			cell.Heal()
			_, err = remote.Stat(ctx, "/")
			must(t, err)
			return errJob
		})
		wantErr(t, err, errJob)
		if ran, err := run(cell.Node(0).Client, succeed); ran || err != nil {
			t.Errorf("a second run in the new cell: got %v, %v; want false, nil", ran, err)
		}
	})
}

// A client waiting at a distributed barrier gets an error if the cell loses all its data during the
// wait.
func TestBarrierLeaveIsUncertainAfterCellIsReplaced(t *testing.T) {
	// Other parties complete the same barrier in the new cell, which must not count as success.
	withReplicas(t, func(t *testing.T, cell *chubbytest.Cell) {
		enterTwo := func(c *chubby.Client) (p, q *recipes.Party) {
			b, err := recipes.NewDoubleBarrier(c, "/svc/stage", 2)
			must(t, err)
			first := enter(t, b)
			time.Sleep(time.Second) // fix the order of the writes, so that it is the same in both cells
			second := enter(t, b)
			return first.wait(t), second.wait(t)
		}
		waiting, _ := enterTwo(cell.Dial())
		left := running(t, waiting.Leave)
		time.Sleep(time.Second)

		replaceCell(t, cell)
		p, q := enterTwo(cell.Node(0).Client)
		other := running(t, p.Leave)
		must(t, q.Leave(within(t, time.Minute)))
		must(t, <-other)
		cell.Heal()
		wantErr(t, <-left, chubby.ErrUncertain)
	})
}
