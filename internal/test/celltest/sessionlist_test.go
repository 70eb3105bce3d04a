package celltest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// listSessions returns what c.Sessions yields before its error, and the error.
func listSessions(ctx context.Context, c *chubby.Client) (list []chubby.SessionInfo, _ error) {
	for s, err := range c.Sessions(ctx) {
		if err != nil {
			return list, err
		}
		list = append(list, s)
	}
	return list, nil
}

// Each member and a remote client list the same sessions, and count what each session holds.
func TestSessionsCountsHoldings(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, remote := within(t, time.Minute), cell.Dial()
		ok := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		check := func(want ...chubby.SessionInfo) {
			t.Helper()
			slices.SortFunc(want, func(a, b chubby.SessionInfo) int { return cmp.Compare(a.ID, b.ID) })
			for i, c := range []*chubby.Client{cell.Node(0).Client, cell.Node(1).Client, cell.Node(2).Client, remote} {
				if got, err := listSessions(ctx, c); err != nil || !slices.Equal(got, want) {
					t.Errorf("client %d: got %+v and %v, want %+v", i, got, err, want)
				}
			}
		}
		check()

		holder, err := remote.NewSession(ctx, chubby.SessionOptions{Name: "holder", Lease: 20 * time.Second})
		ok(nil, err)
		waiter, err := cell.Node(1).Session(ctx)
		ok(nil, err)
		lock := mustLock(t, holder, "/a")
		ok(holder.RLock(ctx, "/shared"))
		ok(waiter.RLock(ctx, "/shared"))
		for i := range 3 {
			ok(holder.Create(ctx, fmt.Sprint("/keys/", i), nil, chubby.CreateOptions{Ephemeral: true}))
		}
		ok(holder.Create(ctx, "/stays", nil, chubby.CreateOptions{}))
		ok(cell.Node(1).OpenHandle(ctx, "/open", chubby.HandleOptions{Create: true, Ephemeral: true}))
		granted := make(chan error, 1)
		go func() { _, err := waiter.Lock(ctx, "/a"); granted <- err }()
		for info := (chubby.LockInfo{}); info.Waiters == 0; synctest.Wait() {
			info, err = remote.LockInfo(ctx, "/a")
			ok(nil, err)
		}
		h := chubby.SessionInfo{ID: holder.ID(), Name: "holder", Principal: "client", Lease: 20 * time.Second, Locks: 2, Keys: 3}
		w := chubby.SessionInfo{ID: waiter.ID(), Name: "n1", Principal: "n1", Lease: 15 * time.Second, Locks: 1, Waits: 1, Keys: 1}
		check(h, w)

		ok(nil, errors.Join(lock.Unlock(ctx), <-granted, cell.Node(1).Delete(ctx, "/keys/0")))
		h.Locks, h.Keys, w.Locks, w.Waits = 1, 2, 2, 0
		check(h, w)
		ok(nil, holder.Close(ctx))
		check(w)
		for range remote.Sessions(ctx) {
			break // The loop panics if Sessions yields again.
		}
	}, func(o *chubby.Options) { o.SessionLease = 15 * time.Second })
}

// A list of several pages has each lasting session exactly once, while other sessions open and close.
func TestSessionsYieldsEachLastingSessionOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := within(t, time.Minute)
		all := make([]*chubby.Session, 1000) // with the longest names, a page has about 860
		if slow.Enabled() && !testing.Short() {
			all = make([]*chubby.Session, 4500)
		}
		options := chubby.SessionOptions{Name: strings.Repeat("x", 255), Lease: time.Minute}
		var wg sync.WaitGroup
		for i := range all {
			wg.Go(func() {
				var err error
				if all[i], err = cell.Node(i%3).NewSession(ctx, options); err != nil {
					t.Error(err)
				}
			})
		}
		if wg.Wait(); t.Failed() {
			return
		}
		lasting := make(map[chubby.SessionID]*chubby.Session)
		for _, s := range all {
			lasting[s.ID()] = s
		}
		for _, c := range []*chubby.Client{cell.Dial(), cell.Node(2).Client} {
			var seen []chubby.SessionID
			for s, err := range c.Sessions(ctx) {
				if err != nil || len(seen) > 0 && s.ID <= seen[len(seen)-1] {
					t.Fatalf("after %d sessions: got the ID %d and %v, want a greater ID than the last", len(seen), s.ID, err)
				}
				if seen = append(seen, s.ID); len(seen)%100 != 0 {
					continue
				}
				// Close a session behind the loop, which would shift a position, and any other session.
				for _, id := range []chubby.SessionID{s.ID, all[len(seen)*7%len(all)].ID()} {
					if victim := lasting[id]; victim != nil {
						err = errors.Join(err, victim.Close(ctx))
						delete(lasting, id)
					}
				}
				if _, openErr := cell.Node(len(seen)%3).NewSession(ctx, options); err != nil || openErr != nil {
					t.Fatal(err, openErr)
				}
			}
			for id := range lasting {
				if _, listed := slices.BinarySearch(seen, id); !listed {
					t.Fatalf("session %d lived during the whole loop, and is missing", id)
				}
			}
		}
	}, calm)
}

// A node that is cut off returns an error instead of the sessions that it last knew.
func TestSessionsFailsOnCutOffNode(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		mustLock(t, cell.Node(0), "/a")
		leader := cell.Index(cell.Leader())
		cell.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(2 * time.Second) // The Raft leader's read lease runs out.
		for name, c := range map[string]*chubby.Client{
			"former Raft leader": cell.Node(leader).Client, "follower": cell.Node((leader + 1) % 3).Client,
		} {
			if got, err := listSessions(within(t, 3*time.Second), c); len(got) > 0 || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: got %+v and %v, want only the context's error", name, got, err)
			}
		}
		cell.Heal()
	})
}

// The Raft leader logs an eviction once, with the session's name and ID.
func TestEndSessionIsLoggedOnce(t *testing.T) {
	t.Parallel()
	var logs journals
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, leader := within(t, time.Minute), cell.Leader().Status().ID
		session, err := cell.Dial().NewSession(ctx, chubby.SessionOptions{Name: "worker-7"})
		if err != nil {
			t.Fatal(err)
		}
		if err := cell.Dial().EndSession(ctx, session.ID()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		got := slices.DeleteFunc(logs.take(leader), func(line string) bool { return !strings.Contains(line, "evicted") })
		want := fmt.Sprintf(`level=WARN msg="session evicted" name=worker-7 session=%d`, session.ID())
		if !slices.Equal(got, []string{want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}, logs.options)
}
