package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// runReport runs a job with a new Locker, as a program does that makes one for each call.
func runReport(ctx context.Context, c *chubby.Client, apart time.Duration, job func(context.Context) error) (bool, error) {
	locker, err := recipes.NewLocker[*chubby.Lock](c, "/jobs", apart)
	if err != nil {
		return false, err
	}
	return locker.Run(ctx, "report", job)
}

func finishReport(context.Context) error { return nil }

// wantReportRuns fails unless Run of a daily job returns want and no error.
func wantReportRuns(t *testing.T, c *chubby.Client, want bool) {
	t.Helper()
	if ran, err := runReport(t.Context(), c, 23*time.Hour, finishReport); ran != want || err != nil {
		t.Errorf("Run returned %v, %v; want %v, nil", ran, err, want)
	}
}

// onNodeAndRemote runs f with node 0 and with a remote client. cutOff separates that client from the cell.
func onNodeAndRemote(t *testing.T, name string, f func(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, cutOff func())) {
	t.Run(name+" on a node", func(t *testing.T) {
		inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
			f(t, cell, cell.Node(0).Client, func() { cell.Partition([]int{0}, []int{1, 2}) })
		})
	})
	t.Run(name+" on a remote client", func(t *testing.T) {
		inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
			f(t, cell, cell.Dial(), func() {
				for i := range 3 {
					cell.CutClients(i)
				}
			})
		})
	})
}

// A run that Close cancels counts only if its job returns nil.
func TestLockerRunThatCloseCancelsDoesNotCount(t *testing.T) {
	for _, result := range []error{context.Canceled, nil} {
		onNodeAndRemote(t, fmt.Sprint(result), func(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, _ func()) {
			cell.Delay(20*time.Millisecond, 20*time.Millisecond)
			begun, ended := make(chan struct{}), make(chan error)
			go func() {
				_, err := runReport(t.Context(), c, 23*time.Hour, func(ctx context.Context) error {
					close(begun)
					<-ctx.Done()
					return result
				})
				ended <- err
			}()
			<-begun
			must(t, c.Close())
			if err := <-ended; !errors.Is(err, result) {
				t.Errorf("Run returned %v; want %v", err, result)
			}
			wantReportRuns(t, cell.Node(1).Client, result != nil)
			wantReportRuns(t, cell.Node(2).Client, false)
		})
	}
}

// Retries in a tight loop repeat a run that has failed during an outage, and are never told that the job
// has run. The session survives the short outage, but not the long one. On full disks the cleanup pauses
// between its attempts, so a retry that did not wait for the cleanup would nearly always be faster.
func TestLockerRetryDoesNotOvertakeCleanup(t *testing.T) {
	for _, c := range []struct {
		apart, outage time.Duration
		fullDisks     bool
	}{
		{apart: 0, outage: 2 * time.Second},
		{apart: 23 * time.Hour, outage: 2 * time.Second},
		{apart: 23 * time.Hour, outage: 20 * time.Second},
		{apart: 23 * time.Hour, outage: 4 * time.Second, fullDisks: true},
	} {
		name := fmt.Sprintf("apart %v, outage %v, full disks %v", c.apart, c.outage, c.fullDisks)
		onNodeAndRemote(t, name, func(t *testing.T, cell *chubbytest.Cell, client *chubby.Client, cutOff func()) {
			setFree := func(bytes int64) {
				for i := range 3 {
					cell.SetFree(i, bytes)
				}
			}
			ctx, failure := within(t, 10*time.Minute), errors.New("the database does not respond")
			_, err := runReport(ctx, client, c.apart, func(ctx context.Context) error {
				if !c.fullDisks {
					cutOff()
					time.AfterFunc(c.outage, cell.Heal)
					return failure
				}
				setFree(0)
				for err := error(nil); !errors.Is(err, chubby.ErrNoSpace) && ctx.Err() == nil; time.Sleep(time.Second) {
					_, err = client.Set(ctx, "/report", []byte("page 1"))
				}
				time.AfterFunc(c.outage, func() { setFree(1 << 40) })
				return failure
			})
			if !errors.Is(err, failure) {
				t.Fatalf("Run returned %v; want the job's error", err)
			}
			ran := false
			for err != nil && ctx.Err() == nil {
				time.Sleep(10 * time.Millisecond)
				ran, err = runReport(ctx, client, c.apart, finishReport)
			}
			if !ran {
				t.Errorf("nobody has finished the job, and Run returned false, %v", err)
			}
			wantReportRuns(t, cell.Node(1).Client, c.apart == 0)
		})
	}
}

// The cleanup after an outage lets another process repeat the job, but does not undo a later run.
func TestLockerCleansUpOnlyItsOwnRunAfterOutage(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, laterRun := range []bool{false, true} {
		onNodeAndRemote(t, fmt.Sprint("later run ", laterRun), func(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, cutOff func()) {
			_, err := runReport(t.Context(), c, 23*time.Hour, func(ctx context.Context) error {
				cutOff()
				<-ctx.Done()
				return ctx.Err()
			})
			wantErr(t, err, chubby.ErrLockLost)
			other := cell.Node(1).Client
			must(t, other.WithLock(t.Context(), "/jobs/report", func(context.Context, *chubby.Lock) error { return nil }))
			if laterRun {
				must(t, other.Delete(t.Context(), "/jobs/report"))
				wantReportRuns(t, other, true)
			}
			cell.Heal()
			time.Sleep(20 * time.Second) // Nothing shows a cleanup that changes nothing.
			synctest.Wait()
			wantReportRuns(t, other, !laterRun)
		})
	}
}
