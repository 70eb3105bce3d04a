package celltest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// locksOf returns the paths that c.Locks yields for prefix.
func locksOf(t *testing.T, c *chubby.Client, prefix string) (paths []string) {
	t.Helper()
	for info, err := range c.Locks(within(t, time.Minute), prefix) {
		if err != nil {
			t.Errorf("Locks(%q): %v", prefix, err)
			break
		}
		paths = append(paths, info.Path)
	}
	return paths
}

// Listing the held locks under a path returns each lock exactly once, sorted by path, even when
// there are more than a thousand.
func TestLocksListsHeldLocksUnderPrefixInOrder(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	// The listing is fetched in pages, and 1200 locks need more than one page.
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := within(t, 10*time.Minute)
		n, dialled := cell.Leader(), cell.Dial()
		var want []string
		for i := range 1200 {
			want = append(want, fmt.Sprintf("/a/%04d", i))
		}
		for _, path := range append(slices.Clone(want), "/a", "/a-b", "/b", "/a/0007/x") {
			if _, err := n.Lock(ctx, path); err != nil {
				t.Fatal(err)
			}
		}
		free, err := n.Lock(ctx, "/a/free")
		if err != nil {
			t.Fatal(err)
		}
		if err := free.Unlock(ctx); err != nil {
			t.Fatal(err)
		}
		want = slices.Insert(want, 8, "/a/0007/x")
		for name, c := range map[string]*chubby.Client{"leader": n.Client, "dialled": dialled} {
			if got := locksOf(t, c, "/a"); !slices.Equal(got, append([]string{"/a"}, want...)) {
				t.Errorf("%s: Locks below /a gave %d: %.10q", name, len(got), got)
			}
			if got := locksOf(t, c, "/"); len(got) != len(want)+3 || !slices.IsSorted(got) {
				t.Errorf("%s: Locks of all gave %d", name, len(got))
			}
			if got := locksOf(t, c, "/b"); !slices.Equal(got, []string{"/b"}) {
				t.Errorf("%s: Locks below /b gave %q", name, got)
			}
			if got := locksOf(t, c, "/no"); got != nil {
				t.Errorf("%s: Locks below /no gave %q", name, got)
			}
			for _, err := range c.Locks(ctx, "//") {
				if !errors.Is(err, chubby.ErrBadPath) {
					t.Errorf("%s: Locks of no path: %v", name, err)
				}
			}
		}
	})
}

// LockInfo tells a waiting client how many clients are ahead of it in the queue, and how long the
// lock has been held.
func TestLockInfoReportsQueuePositionAndHoldTime(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := within(t, 24*time.Hour)
		holder := cell.Dial()
		// A node knows the hold time only of locks granted after its start, so let all nodes start
		// first.
		time.Sleep(5 * time.Second)
		if _, err := holder.Lock(ctx, "/l"); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		waiting, cancel := context.WithCancel(ctx)
		defer cancel()
		var queue []*chubby.Client
		for range 4 {
			c := cell.Dial()
			queue = append(queue, c)
			go c.Lock(waiting, "/l")
			time.Sleep(time.Second)
		}
		time.Sleep(5 * time.Minute)
		look := func(c *chubby.Client, ahead int) {
			t.Helper()
			info, err := c.LockInfo(ctx, "/l")
			if err != nil || len(info.Holders) != 1 {
				t.Fatalf("%+v, %v", info, err)
			}
			if info.Ahead != ahead || info.Waiters != 4 {
				t.Errorf("%d of %d ahead, want %d", info.Ahead, info.Waiters, ahead)
			}
			real := time.Since(began)
			if h := info.Holders[0]; h.AtLeast || h.Held < real*9/10 || h.Held > real+time.Second {
				t.Errorf("held for %v (at least: %v), want about %v", h.Held, h.AtLeast, real)
			}
		}
		for i, c := range queue {
			look(c, i)
		}
		look(holder, 4)
		for i := range 3 {
			look(cell.Node(i).Client, 4)
		}
		cell.Restart(cell.Index(cell.Leader()))
		time.Sleep(time.Minute)
		for _, n := range cell.Nodes() {
			info, err := n.LockInfo(ctx, "/l")
			if err != nil || len(info.Holders) != 1 {
				t.Fatalf("%+v, %v", info, err)
			}
			if h := info.Holders[0]; !h.AtLeast && h.Held < time.Since(began)*9/10 || h.Held > time.Since(began)+time.Second {
				t.Errorf("%s: held for %v (at least: %v), want %v", n.Status().ID, h.Held, h.AtLeast, time.Since(began))
			}
		}
	}, calm)
}

// A client cannot list or inspect the locks in a directory that the client has no permission to
// read.
func TestLocksOmitsPathsThatCallerMayNotRead(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := within(t, 10*time.Minute)
		n, user := cell.Leader(), cell.Dial()
		h, err := n.OpenHandle(ctx, "/", chubby.HandleOptions{ChangeACL: true})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := h.SetACL(ctx, chubby.ACLNames{Read: "all", Write: "nodes", ChangeACL: "nodes"}); err != nil {
			t.Fatal(err)
		}
		if _, err := n.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet("/acl/all", []byte("*\n")), chubby.OpSet("/acl/nodes", []byte("n0\n"))}}); err != nil {
			t.Fatal(err)
		}
		if _, err := n.Create(ctx, "/secret", nil, chubby.CreateOptions{Dir: true, ACL: chubby.ACLNames{Read: "nodes"}}); err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"/a", "/secret/b", "/secret/c", "/z"} {
			if _, err := n.Lock(ctx, path); err != nil {
				t.Fatal(err)
			}
		}
		if got := locksOf(t, n.Client, "/"); len(got) != 4 {
			t.Errorf("a node is told of %q", got)
		}
		if got := locksOf(t, user, "/"); !slices.Equal(got, []string{"/a", "/z"}) {
			t.Errorf("a client is told of %q", got)
		}
		if _, err := user.LockInfo(ctx, "/secret/b"); !errors.Is(err, chubby.ErrPermission) {
			t.Errorf("LockInfo of what it may not read: %v", err)
		}
	})
}
