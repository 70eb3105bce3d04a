package celltest

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// hungLog is a log handler that blocks until release is closed.
type hungLog struct {
	once    *sync.Once
	release chan struct{}
}

func newHungLog() hungLog { return hungLog{new(sync.Once), make(chan struct{})} }

func (l hungLog) end()                                     { l.once.Do(func() { close(l.release) }) }
func (l hungLog) Enabled(context.Context, slog.Level) bool { return true }
func (l hungLog) WithAttrs([]slog.Attr) slog.Handler       { return l }
func (l hungLog) WithGroup(string) slog.Handler            { return l }
func (l hungLog) Handle(context.Context, slog.Record) error {
	<-l.release
	return nil
}

// A partitioned client cancels its WithLock function before another client gets the lock, even if
// the client's logger hangs.
func TestLockContextIsCancelledWhileLoggerHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		log := newHungLog()
		defer log.end()
		client := cell.DialWith(func(o *chubby.DialOptions) { o.Logger = slog.New(log) })
		running, ended := make(chan struct{}), make(chan struct{})
		go func() {
			_ = client.WithLock(t.Context(), "/a", func(ctx context.Context, _ *chubby.Lock) error {
				close(running)
				<-ctx.Done()
				close(ended)
				return nil
			})
		}()
		<-running
		// The client logs a line when this lock's MaxHold expires, and that call hangs.
		if _, err := client.Lock(t.Context(), "/b", chubby.MaxHold(100*time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		for i := range 3 {
			cell.CutClients(i)
		}
		if _, err := cell.Node(0).Lock(t.Context(), "/a"); err != nil {
			t.Fatal(err)
		}
		select {
		case <-ended:
		default:
			t.Error("two functions hold one lock")
		}
		cell.Heal()
	})
}

// An application logger that blocks forever does not prevent Raft elections, writes or the shutdown
// of a node.
func TestCellWorksWhileLoggersHang(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := newHungLog()
		defer log.end()
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Logger = slog.New(log) })
		for range 3 {
			lead := cell.Index(cell.Leader())
			cell.Crash(lead)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			if _, err := cell.Node((lead+1)%3).Set(ctx, "/f", nil); err != nil {
				t.Errorf("after the leader's end: %v", err)
			}
			cancel()
			cell.Restart(lead)
		}
		node, began := cell.Node(0), time.Now()
		go node.Close()
		<-node.Done()
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("the node's end took %v", took)
		}
	})
}
