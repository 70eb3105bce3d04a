package trees

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/inspect"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// manyFiles is more than a member handles without a turn.
const manyFiles = pace.SmallWork + 100

// takeTurns takes the turn of each member, as large work that does not end would.
func (e *env) takeTurns() (release func()) {
	e.Helper()
	ctx, cancel := context.WithTimeout(e.ctx, time.Second)
	defer cancel()
	var turns []*pace.Turn
	for _, node := range e.cell.Nodes() {
		turn := inspect.Part[*member.Node](node).NewTurn()
		if err := turn.Take(ctx); err != nil {
			e.Fatalf("a call keeps the turn: %v", err)
		}
		turns = append(turns, &turn)
	}
	return func() {
		for _, turn := range turns {
			turn.Release()
		}
	}
}

// wantWaitsForTurn checks that call returns only after the members' turns have become free.
func (e *env) wantWaitsForTurn(busy time.Duration, call func()) {
	e.Helper()
	began := time.Now()
	time.AfterFunc(busy, e.takeTurns())
	call()
	if took := time.Since(began); took < busy || took > busy+2*time.Second {
		e.Errorf("the call took %v, and the turns were taken for %v", took, busy)
	}
	e.takeTurns()()
}

// countRevision returns the number of events in the next revision of a watch.
func (e *env) countRevision(events iter.Seq2[chubby.Event, error]) (count int) {
	e.Helper()
	for event, err := range events {
		e.ok(nil, err)
		if count++; !event.More {
			break
		}
	}
	return count
}

// Large trees, changes and revisions wait for the member's turn, also beyond the timeouts of a remote call.
func TestLargeReadsWaitForTurn(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	waits := []time.Duration{wire.AnswerTime, wire.WatchTime + wire.CallTime + time.Second}
	onBoth(t, func(e *env) {
		e.next()
		for _, busy := range waits {
			e.fill(manyFiles, 1)
			files := e.next().Len()
			e.wantWaitsForTurn(busy, func() { e.get("/t") })
			events := e.reader.Watch(e.ctx, "/t", chubby.WatchOptions{Recursive: true})
			e.ok(nil, e.writer.DeleteTree(e.ctx, "/t"))
			e.wantWaitsForTurn(busy, func() {
				if got, want := e.countRevision(events), files+files/50+1; got != want {
					e.Errorf("the watch got %d events, want %d", got, want)
				}
			})
			e.wantWaitsForTurn(busy, func() {
				if e.next(); len(e.changed) != files {
					e.Errorf("%d files have changed, want %d", len(e.changed), files)
				}
			})
		}
	})
}

// A long list waits for the member's turn.
func TestLongListWaitsForTurn(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	onBoth(t, func(e *env) {
		var paths []string
		for i := range member.LongListEntries + 1 {
			paths = append(paths, fmt.Sprint("/t/", i))
		}
		for some := range slices.Chunk(paths, 50) {
			e.set(some...)
		}
		e.wantWaitsForTurn(5*time.Second, func() {
			if list, err := e.reader.List(e.ctx, "/t"); err != nil || len(list) != len(paths) {
				e.Errorf("got %d entries and %v, want %d", len(list), err, len(paths))
			}
		})
	})
}

// A list of many locks waits for the member's turn, and a question about one of them does not.
func TestManyLocksWaitForTurn(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	inCell(t, true, func(e *env) {
		for i := range manyFiles {
			e.background.Go(func() { e.ok(e.writer.Lock(e.ctx, fmt.Sprint("/t/", i))) })
		}
		e.background.Wait()
		wantLocks := func(prefix string, want int) {
			got := 0
			for _, err := range e.reader.Locks(e.ctx, prefix) {
				e.ok(nil, err)
				got++
			}
			if got != want {
				e.Errorf("%s has %d locks, want %d", prefix, got, want)
			}
		}
		e.wantWaitsForTurn(3*time.Second, func() { wantLocks("/t", manyFiles) })
		defer e.takeTurns()()
		wantLocks("/t/0", 1)
		e.ok(e.reader.LockInfo(e.ctx, "/t/0"))
	})
}

// A list of sessions waits for the member's turn.
func TestSessionsWaitForTurn(t *testing.T) {
	onBoth(t, func(e *env) {
		e.wantWaitsForTurn(3*time.Second, func() {
			for _, err := range e.reader.Sessions(e.ctx) {
				e.ok(nil, err)
			}
		})
	})
}

// Small responses need no turn, even if they concern a large tree or follow a large revision.
func TestSmallReadsNeedNoTurn(t *testing.T) {
	onBoth(t, func(e *env) {
		e.fill(manyFiles, 1)
		before := e.next().Revision
		defer e.takeTurns()()
		began := time.Now()
		e.set("/t/x")
		e.next()
		e.get("/t/d0")
		e.ok(e.reader.List(e.ctx, "/t/d0"))
		e.ok(nil, e.writer.DeleteTree(e.ctx, "/t"))
		e.ok(e.writer.Campaign(e.ctx, "/leader", nil))
		e.countRevision(e.reader.Watch(e.ctx, "/leader", chubby.WatchOptions{From: before + 1}))
		if took := time.Since(began); took > time.Second {
			e.Errorf("the small reads took %v", took)
		}
	})
}

// The caller's context and Close end the wait for a turn.
func TestWaitForTurnEnds(t *testing.T) {
	onBoth(t, func(e *env) {
		e.fill(manyFiles, 1)
		defer e.takeTurns()()
		ctx, cancel := context.WithTimeout(e.ctx, time.Second)
		defer cancel()
		e.wantFailure(context.DeadlineExceeded)(e.reader.GetTree(ctx, "/t"))
		e.soon(func() {
			e.reader.Close()
			e.cell.Node(0).Close()
		})
		e.wantError(chubby.ErrClosed)
	})
}

// The body of a watch's loop runs without the turn.
func TestWatchLoopDoesNotKeepTurn(t *testing.T) {
	onBoth(t, func(e *env) {
		e.fill(manyFiles, 1)
		events := e.reader.Watch(e.ctx, "/t", chubby.WatchOptions{Recursive: true})
		e.ok(nil, e.writer.DeleteTree(e.ctx, "/t"))
		for _, err := range events {
			e.ok(nil, err)
			e.takeTurns()()
			break
		}
	})
}

// A client that has stopped reading does not keep the turn, however many large responses wait for it.
func TestStalledClientDoesNotKeepTurn(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	inCell(t, true, func(e *env) {
		e.fill(2*manyFiles, 1)
		for range 150 { // more than the member encodes at a time, and than the connection holds
			events := e.reader.Watch(e.ctx, "/t", chubby.WatchOptions{Recursive: true})
			e.background.Go(func() { e.countRevision(events) })
		}
		resume := make(chan struct{})
		defer close(resume)
		e.link.onRead.Store(func(net.Conn, []byte) { <-resume })
		e.ok(nil, e.writer.DeleteTree(e.ctx, "/t"))
		time.Sleep(time.Second)
		e.takeTurns()()
	})
}

// One client can start more loops over a large tree than it has cursors or slots for responses.
func TestManyLoopsOfOneClient(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	inCell(t, true, func(e *env) {
		e.fill(manyFiles, 1)
		e.cell.Delay(time.Millisecond, time.Millisecond)
		var started sync.WaitGroup
		for range 80 {
			next := e.startLoop(e.reader, "/t")
			started.Add(1)
			e.background.Go(func() {
				first, firstErr := next()
				started.Done()
				last, lastErr := next()
				if err := errors.Join(firstErr, lastErr); err != nil || first.Len() == 0 || last.Len() != 0 {
					e.Errorf("got %d and then %d files, and %v", first.Len(), last.Len(), err)
				}
			})
		}
		started.Wait()
		e.ok(nil, e.writer.DeleteTree(e.ctx, "/t"))
	})
}

// Limits.Watchers refuses a new loop, but neither GetTree nor a loop that runs.
func TestWatchersLimitRefusesOnlyNewLoops(t *testing.T) {
	onBoth(t, func(e *env) {
		e.want("", "")
		for _, node := range e.cell.Nodes() {
			node.Watch(e.ctx, "/other", chubby.WatchOptions{})
		}
		e.wantFailure(chubby.ErrOverloaded)(e.startLoop(e.reader, "/t")())
		e.soon(func() { e.set("/t/a") })
		e.want("/t/a", "/t/a")
		e.get("/t")
	}, func(o *chubby.Options) { o.Limits.Watchers = 1 })
}
