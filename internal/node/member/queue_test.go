package member

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A member whose queue of pending writes is full refuses more writes with ErrOverloaded, but still
// lets a client close its session.
func TestFullQueueRefusesWritesButNotCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := found(t, Config{Settings: leadership.Settings{Limits: rule.Limits{PendingBytes: command.Max}}}, "n0")[0]
		writer, leaver := newCaller(t, n), newCaller(t, n)
		n.proposer.Pause(true)
		const calls, size = 16, 256 << 10
		outcomes := make(chan error)
		propose := func(c *command.Command, urgent bool) {
			c.AckedBelow, c.Principal = 1, n.opts.ID
			raw := command.Append(nil, c)
			go func() {
				_, err := n.ProposeCounted(t.Context(), raw, urgent)
				outcomes <- err
			}()
			synctest.Wait()
		}
		refused := 0
		for i := range uint64(calls) {
			propose(&command.Command{Kind: command.KindSet, Session: writer.id, Seq: 1 + i, Path: "/a", Data: make([]byte, size)}, false)
			select {
			case err := <-outcomes:
				if refused++; !errors.Is(err, fault.ErrOverloaded) {
					t.Errorf("one too many: %v, want fault.ErrOverloaded", err)
				}
			default:
			}
		}
		full := queued(n)
		if full <= command.Max-2*size || full > command.Max {
			t.Errorf("%d bytes are queued, %d are allowed", full, command.Max)
		}
		propose(&command.Command{Kind: command.KindCloseSession, Session: leaver.id}, true)
		if queued(n) <= full {
			t.Error("the end of a session does not get into a full queue")
		}
		n.proposer.Pause(false)
		for range calls - refused + 1 {
			if err := <-outcomes; err != nil {
				t.Error(err)
			}
		}
	})
}

// A finished write immediately stops counting toward a node's limit on pending writes.
func TestCompletedWriteFreesQueueSpaceImmediately(t *testing.T) {
	// Otherwise the caller's next write could be refused for lack of room.
	synctest.Test(t, func(t *testing.T) {
		n := found(t, Config{}, "n0")[0]
		newCaller(t, n)
		synctest.Wait()
		p, before := n.proposer, queued(n)
		const number, size = 1 << 40, 100
		p.mu.Lock()
		p.mu.entries[number] = &batch{commands: 1, bytes: size}
		p.mu.commands++
		p.mu.bytes += size
		p.mu.Unlock()
		p.deliverResults(number, nil)
		if now := queued(n); now != before {
			t.Errorf("%d bytes are counted after the answer, want %d", now, before)
		}
	})
}
