package leadership

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// A former Raft leader refuses to confirm that a client's cached values are up to date, because it
// may have missed newer writes.
func TestFormerRaftLeaderRefusesCacheRequests(t *testing.T) {
	inCell(t, 1, func(t *testing.T, b *bench, lead *testNode) {
		term, session := lead.term.Load(), lead.session(sessionLease, true)
		ask := func(k wire.Kind) error {
			_, err := term.Cache(t.Context(), "n0", k, &wire.CacheCall{Session: session, Path: "/f"})
			return err
		}
		if err := ask(wire.KindCacheFill); err != nil {
			t.Fatal(err)
		}
		term.End()
		for _, k := range []wire.Kind{wire.KindCacheFill, wire.KindCacheRenew, wire.KindCachePoll} {
			if err := ask(k); !errors.Is(err, transport.ErrNotLeader) {
				t.Errorf("kind %d: %v", k, err)
			}
		}
	})
}

// ask sends a member's cache request to a Term.
func ask(t *testing.T, term *Term, member raft.ServerID, k wire.Kind, c wire.CacheCall) *wire.CacheAnswer {
	t.Helper()
	a, err := term.CacheLocally(t.Context(), member, k, &c)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// keeps makes a member cache /f, and returns the member's cache lease.
func keeps(t *testing.T, term *Term, member raft.ServerID) *wire.CacheAnswer {
	t.Helper()
	a := ask(t, term, member, wire.KindCacheFill, wire.CacheCall{Path: "/f"})
	if !a.Granted || !a.Keep || a.Lasts != readlease.Lease(testHeartbeat) || a.Index == 0 {
		t.Fatalf("a fill brings %+v", a)
	}
	return a
}

// When the Raft leader tells the followers to empty their caches of keys, it waits until each
// follower confirms or that follower's cache expires.
func TestHandoverWaitsForMemberCachesToEmpty(t *testing.T) {
	// Cached values could become stale as soon as the new leader accepts a write. Each member either
	// confirms that it has emptied its cache, or the leader waits until that cache expires.
	inLeasing(t, 3, func(t *testing.T, b *bench, lead *testNode, term *Term) {
		followers := followersOf(b, lead)
		session := lead.session(sessionLease, true)
		if _, err := term.Cache(t.Context(), "n0", wire.KindCacheFill, &wire.CacheCall{Session: session, Path: "/f"}); err != nil {
			t.Fatal(err)
		}
		if !term.caches.flushMemberCaches(t.Context()) {
			t.Error("no member keeps anything, and they are not empty")
		}
		held := keeps(t, term, followers[0].Server)
		began := time.Now()
		time.AfterFunc(20*time.Millisecond, func() {
			a := ask(t, term, followers[0].Server, wire.KindCachePoll, wire.CacheCall{Term: held.Term, Lease: held.Lease})
			if len(a.Drop) != 1 || a.Drop[0].Path != "" {
				t.Errorf("a member is told to drop %+v", a.Drop)
				return
			}
			time.Sleep(20 * time.Millisecond)
			go term.CacheLocally(t.Context(), followers[0].Server, wire.KindCachePoll, &wire.CacheCall{Term: held.Term, Lease: held.Lease, Dropped: a.Drop[0].Number})
		})
		if empty, took := term.caches.flushMemberCaches(t.Context()), time.Since(began); !empty || took != 40*time.Millisecond {
			t.Errorf("empty: %v after %v, and the member said so after 40ms", empty, took)
		}
		keeps(t, term, followers[1].Server)
		began = time.Now()
		if empty, took := term.caches.flushMemberCaches(t.Context()), time.Since(began); !empty || took != readlease.Time(readlease.Lease(testHeartbeat)) {
			t.Errorf("empty: %v after %v with a member that is gone", empty, took)
		}
		keeps(t, term, followers[0].Server)
		short, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if term.caches.flushMemberCaches(short) {
			t.Error("empty while a member may read")
		}
	})
}

// The Raft leader gives no node permission to cache a key's value while a transfer of Raft
// leadership is in progress.
func TestNoCacheGrantDuringHandover(t *testing.T) {
	// This includes requests that arrived before the transfer began.
	inLeasing(t, 3, func(t *testing.T, b *bench, lead *testNode, term *Term) {
		followers := followersOf(b, lead)
		for _, stays := range []bool{false, true} {
			held := keeps(t, term, followers[0].Server)
			early := make(chan *wire.CacheAnswer)
			lead.late.Store(int64(20 * time.Millisecond))
			go func() { early <- ask(t, term, followers[0].Server, wire.KindCacheFill, wire.CacheCall{Path: "/g"}) }()
			time.Sleep(30 * time.Millisecond) // the leader has its read lease, but has not responded yet
			term.readLeasesSuspended.Store(true)
			if stays {
				// The member confirms that it has emptied its cache.
				time.AfterFunc(time.Millisecond, func() {
					_, _ = term.CacheLocally(t.Context(), followers[0].Server, wire.KindCachePoll, &wire.CacheCall{Term: held.Term, Lease: held.Lease, Dropped: 100})
				})
				if !term.caches.flushMemberCaches(t.Context()) {
					t.Error("not empty")
				}
				term.readLeasesSuspended.Store(false)
			}
			if a := <-early; a.Keep || a.Granted && !stays {
				t.Errorf("stays %v: what was asked before is granted %v, kept %v", stays, a.Granted, a.Keep)
			}
			term.readLeasesSuspended.Store(true)
			if a := ask(t, term, followers[1].Server, wire.KindCacheFill, wire.CacheCall{Path: "/g"}); a.Granted || a.Keep {
				t.Errorf("granted while retired: %+v", a)
			}
			term.readLeasesSuspended.Store(false)
			lead.late.Store(0)
		}
	})
}

// The Raft leader lets members cache keys only while it holds a read lease, which is a quorum's
// promise not to elect another leader for a short time.
func TestMemberCachingNeedsReadLease(t *testing.T) {
	inLeasing(t, 3, func(t *testing.T, b *bench, lead *testNode, term *Term) {
		followers := followersOf(b, lead)
		for _, s := range followers {
			// A vote that stays pending keeps the voter from granting a read lease.
			if _, err := s.ReadLease.Vote(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		for _, k := range []wire.Kind{wire.KindCacheFill, wire.KindCacheRenew} {
			if a := ask(t, term, followers[0].Server, k, wire.CacheCall{Path: "/f"}); a.Granted || a.Keep {
				t.Errorf("kind %d without a read lease: %+v", k, a)
			}
		}
	})
}

// When a follower asks for permission to cache a key, the Raft leader replies with the log index
// that the follower must reach to avoid caching a stale value.
func TestMemberMustApplyLastWriteBeforeCachingKey(t *testing.T) {
	inLeasing(t, 3, func(t *testing.T, b *bench, lead *testNode, term *Term) {
		followers := followersOf(b, lead)
		for range 10 {
			if _, err := lead.do(&command.Command{Kind: command.KindSet, Path: "/f"}); err != nil {
				t.Fatal(err)
			}
			// The member must catch up to the returned index, so it cannot cache a stale value.
			if a, applied := keeps(t, term, followers[0].Server), lead.root.Load().Index(); a.Index < applied {
				t.Errorf("the index is %d, and %d was applied", a.Index, applied)
			}
		}
	})
}

// The Raft leader refuses a cache request that arrives after its sender was removed from the cell,
// and keeps no record of the sender.
func TestLateCacheRequestOfRemovedMemberLeavesNoRecord(t *testing.T) {
	inLeasing(t, 3, func(t *testing.T, b *bench, lead *testNode, term *Term) {
		gone := followersOf(b, lead)[0].Server
		keeps(t, term, gone)
		if _, err := term.Serve(t.Context(), &wire.MemberCall{Op: wire.MemberRemove, Server: string(gone)}); err != nil {
			t.Fatal(err)
		}
		for _, k := range []wire.Kind{wire.KindCacheFill, wire.KindCacheRenew, wire.KindCachePoll} {
			if _, err := term.CacheLocally(t.Context(), gone, k, &wire.CacheCall{Path: "/f"}); !errors.Is(err, transport.ErrNotLeader) {
				t.Errorf("kind %d: %v, want %v", k, err, transport.ErrNotLeader)
			}
			if got := term.caches.mu.members; len(got) != 0 {
				t.Errorf("kind %d: the cache numbers are %v, want none", k, got)
			}
		}
	})
}
