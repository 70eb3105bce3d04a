package nearcache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

const lease = 150 * time.Millisecond

// leader is a fake Raft leader that grants every cache request and counts the requests.
type leader struct {
	mu    sync.Mutex
	asked map[wire.Kind]int
	found int
	drop  chan wire.Invalidation
	lost  error // if not nil, every request fails with this error
}

func (l *leader) Stands() bool { return true }

func (l *leader) Ask(ctx context.Context, q wire.Kind, c wire.CacheCall) (g wire.CacheAnswer, err error) {
	l.mu.Lock()
	l.asked[q]++
	err = l.lost
	l.mu.Unlock()
	g.Term, g.Lease = 1, 1
	switch {
	case err != nil:
		return g, err
	case q == wire.KindCachePoll:
		select {
		case i := <-l.drop:
			g.Drop = []wire.Invalidation{i}
			return g, nil
		case <-ctx.Done():
			return g, ctx.Err()
		}
	}
	time.Sleep(time.Millisecond)
	g.Granted, g.Lasts, g.Keep = true, lease, q == wire.KindCacheFill
	g.Answer.Entry = command.Entry{Path: c.Path}
	return g, nil
}

func (l *leader) count(q wire.Kind) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.asked[q]
}

// inBubble runs f in a synctest bubble, with a fake Raft leader and a Cache that is configured as
// on a member.
func inBubble(t *testing.T, f func(t *testing.T, k *Cache, l *leader)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &leader{asked: make(map[wire.Kind]int), drop: make(chan wire.Invalidation)}
		life, end := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer end()
		f(t, New(Config{
			MaxBytes: 1 << 20, Lease: lease, Idle: 3, Rests: true, Clock: clock.Time(), Logger: slog.New(slog.DiscardHandler), Life: life,
			TryGo: func(f func()) bool {
				wg.Go(f)
				return true
			},
			Find: func(context.Context) (Leader, error) {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.found++
				return l, nil
			},
		}), l)
	})
}

// fill reads path until the cache holds it.
func fill(t *testing.T, k *Cache, path string) {
	t.Helper()
	for range 100 {
		if _, ok := k.Look(path); ok {
			return
		}
		k.Fill(t.Context(), path)
		time.Sleep(time.Millisecond)
	}
	t.Fatalf("%s is never kept", path)
}

// A client's cache of keys stops contacting the Raft leader soon after the application stops
// reading from the cache.
func TestIdleCacheStopsRenewingItsLease(t *testing.T) {
	// While in use, the cache keeps renewing a lease with the Raft leader. Each round checks that
	// the renewals stop, and that the next read starts them again.
	inBubble(t, func(t *testing.T, k *Cache, l *leader) {
		for round := range 3 {
			fill(t, k, "/f")
			for range 100 {
				time.Sleep(lease / 2)
				if _, ok := k.Look("/f"); !ok {
					t.Fatal("the lease has ended under a reader")
				}
			}
			renewed := l.count(wire.KindCacheRenew)
			time.Sleep(3 * lease)
			if more := l.count(wire.KindCacheRenew) - renewed; more > 3 || k.link.Load() != nil || k.running.Load() {
				t.Fatalf("without use there are %d renewals, linked %v, running %v", more, k.link.Load() != nil, k.running.Load())
			}
			before := fmt.Sprint(l.asked)
			time.Sleep(time.Hour)
			if after := fmt.Sprint(l.asked); after != before || l.found != round+1 {
				t.Fatalf("at rest the leader is asked: %s, then %s", before, after)
			}
		}
	})
}

// When the Raft leader reports that one key has changed, a client's cache drops that key and keeps
// the other keys.
func TestInvalidationDropsOnlyItsKey(t *testing.T) {
	inBubble(t, func(t *testing.T, k *Cache, l *leader) {
		fill(t, k, "/f")
		fill(t, k, "/g")
		l.drop <- wire.Invalidation{Number: 1, Path: "/f"}
		synctest.Wait()
		_, f := k.Look("/f")
		if _, g := k.Look("/g"); f || !g || l.count(wire.KindCachePoll) != 2 {
			t.Errorf("/f is there: %v, /g: %v, %d polls", f, g, l.count(wire.KindCachePoll))
		}
		k.Drop(func(Leader) bool { return true })
		if _, ok := k.Look("/g"); ok || k.link.Load() != nil {
			t.Error("something is left")
		}
	})
}

// A client that caches keys in memory discards them all when it loses contact with the Raft leader,
// so that it cannot return outdated values.
func TestCacheEmptiesWhenLeaderIsLost(t *testing.T) {
	// Nodes use the same cache. The last step checks that caching resumes when the leader is back.
	inBubble(t, func(t *testing.T, k *Cache, l *leader) {
		fill(t, k, "/f")
		l.mu.Lock()
		l.lost = errors.New("gone")
		l.mu.Unlock()
		if a, ok := k.Fill(t.Context(), "/g"); ok {
			t.Errorf("an answer from nobody: %+v", a)
		}
		synctest.Wait()
		if _, ok := k.Look("/f"); ok || k.link.Load() != nil || k.store.Len() > 0 {
			t.Error("the leader is not left")
		}
		l.mu.Lock()
		l.lost = nil
		l.mu.Unlock()
		fill(t, k, "/f")
	})
}
