package chubbycmd

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// shareLock lets two sessions share the lock at path, and returns their locks in the order of eviction.
func (d *distantCell) shareLock(path string) (locks []*chubby.Lock) {
	bySession := make(map[chubby.SessionID]*chubby.Lock)
	for _, s := range d.openSessions(2, "reader") {
		bySession[s.ID()] = orPanic(s.RLock(d.t.Context(), path))
	}
	for _, h := range orPanic(d.node.LockInfo(d.t.Context(), path)).Holders {
		locks = append(locks, bySession[h.Session])
	}
	return locks
}

// evictWithHook runs "chubby evict" on path, and calls hook before the command prints each line.
func (d *distantCell) evictWithHook(path string, hook func(line int, cancel func())) (code int, output string) {
	return d.call("evict "+path, func(ctx context.Context, c *invocation) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		line := 0
		c.stdout = notifyingWriter{c.stdout, func() { line++; hook(line, cancel) }}
		return evictCommand().run(ctx, c)
	})
}

// "chubby evict" spares a session that releases the shared lock while another holder is being evicted.
func TestEvictSparesFormerHolder(t *testing.T) {
	for _, releases := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			d := newDistantCell(t, time.Millisecond, time.Second)
			locks := d.shareLock("/table")
			job := orPanic(locks[1].Session().Lock(t.Context(), "/job"))
			code, out := d.evictWithHook("/table", func(line int, _ func()) {
				if line == 1 && releases {
					orPanic(0, locks[1].Unlock(t.Context()))
				}
			})
			if left := orPanic(d.node.LockInfo(t.Context(), "/table")).Holders; code != exitDone || len(left) > 0 {
				t.Errorf("got exit code %d and the holders %v, want 0 and none:\n%s", code, left, out)
			}
			err := d.node.CheckSequencer(t.Context(), job.Sequencer())
			if lost := errors.Is(err, chubby.ErrStaleSequencer); lost == releases {
				t.Errorf("the second session released /table: %t; the check of its other lock returned %v", releases, err)
			}
		})
	}
}

// If "chubby evict" fails at the second holder of a shared lock, it says that the first is evicted.
func TestEvictReportsEarlierHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second)
		d.shareLock("/table")
		code, out := d.evictWithHook("/table", func(line int, cancel func()) {
			if line == 2 {
				cancel()
			}
		})
		if code != exitUncertain || !strings.Contains(out, "some holders are evicted already") {
			t.Errorf("got exit code %d, want 4 and the progress:\n%s", code, out)
		}
	})
}
