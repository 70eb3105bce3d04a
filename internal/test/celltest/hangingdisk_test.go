package celltest

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// When a follower's disk and logger both hang, as with a lost network volume, the node stops, Done
// is closed and Close returns.
func TestDoneAndCloseWorkWhenDiskHangs(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := newHungLog()
		defer log.end()
		cell := chubbytest.NewCell(t, 3, calm, func(o *chubby.Options) { o.Logger = slog.New(log) })
		lead := cell.Leader()
		i := others(3, cell.Index(lead))[0]
		n := cell.Node(i)
		const hangs = 5 * time.Minute
		cell.SlowDisk(i, hangs)
		began := time.Now()
		if _, err := lead.Set(t.Context(), "/x", nil); err != nil {
			t.Fatal(err)
		}
		select {
		case <-n.Done():
		case <-time.After(time.Minute):
			t.Errorf("Done is not closed a minute after the disk began to hang; Err is %v", n.Err())
		}
		// The disk watchdog needs 10 s of this time to decide that the disk hangs.
		if took := time.Since(began); took > 26*time.Second {
			t.Errorf("the node has ended after %v", took)
		}
		closed := make(chan struct{})
		go func() {
			_ = n.Close()
			close(closed)
		}()
		select {
		case <-closed:
		case <-time.After(2 * time.Minute): // Close may wait one minute for the hung logger
			t.Error("Close has not returned after two minutes")
		}
		cell.SlowDisk(i, 0)
		// Mark the disk as broken, so that the test cell expects the node to have stopped.
		cell.Break(i, errors.New("the disk is gone"))
		time.Sleep(hangs - time.Since(began)) // let the hung write return
	})
}

// Closing a node does not hang, even if the node's periodic check of free disk space is stuck.
func TestCloseReturnsWhenFreeSpaceCheckHangs(t *testing.T) {
	t.Parallel()
	// Only the check hangs. Writes still succeed, so the node has no other sign of a hung disk.
	synctest.Test(t, func(t *testing.T) {
		hanging, answers := make(chan struct{}), make(chan struct{})
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) {
			free := o.Hooks.Free
			o.Hooks.Free = func() (int64, error) {
				select {
				case <-hanging:
					<-answers
				default:
				}
				return free()
			}
		})
		i := others(3, cell.Index(cell.Leader()))[0]
		close(hanging)
		time.Sleep(2 * time.Second) // the node checks its free space once a second
		closed := make(chan struct{})
		go func() {
			_ = cell.Node(i).Close()
			close(closed)
		}()
		select {
		case <-closed:
		case <-time.After(time.Minute):
			t.Error("Close has not returned after a minute")
		}
		close(answers)
	})
}
