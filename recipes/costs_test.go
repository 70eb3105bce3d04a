package recipes_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// The tests in this file check that large semaphores and groups are read by listings, and not by one
// call for each permit or member.

// Taking a permit of an unused semaphore costs about the same for 10 permits and for 1,000.
func TestFreePermitCostsNoReadOfEachPermit(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		client := cell.Dial()
		allocations := func(permits int) float64 {
			s, err := recipes.NewSemaphore(client, "/seats", permits)
			must(t, err)
			return testing.AllocsPerRun(10, func() { must(t, acquire(t, s).Release(t.Context())) })
		}
		if small, large := allocations(10), allocations(1000); large > 5*small {
			t.Errorf("got %v allocations with 1,000 permits, and %v with 10", large, small)
		}
	})
}

// A caller that may lock the permits but not read them gets ErrPermission, and does not try forever.
func TestSemaphoreRefusesUnreadablePermits(t *testing.T) {
	for _, hidden := range []string{"/seats/permit", "/seats/permit/0"} {
		inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
			cell.Delay(time.Millisecond, time.Millisecond) // so that an endless loop would reach the deadline
			node, ctx := cell.Leader(), within(t, 5*time.Second)
			_, err := node.SetACL(ctx, "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"})
			must(t, err)
			setFile(t, ctx, node, "/acl/all", "*")
			setFile(t, ctx, node, "/acl/nodes", "n0, n1, n2")
			_, err = node.Create(ctx, hidden, nil, chubby.CreateOptions{Dir: hidden == "/seats/permit", ACL: chubby.ACLNames{Read: "nodes"}})
			must(t, err)
			_, err = node.Lock(ctx, "/seats/permit/0")
			must(t, err)
			s, err := recipes.NewSemaphore(cell.Dial(), "/seats", 1)
			must(t, err)
			if _, err := s.TryAcquire(ctx); !errors.Is(err, chubby.ErrPermission) {
				t.Errorf("%s is hidden: got %v, want ErrPermission", hidden, err)
			}
		})
	}
}

// Locks whose paths only resemble those of permits take no permit away.
func TestSemaphoreCountsOnlyPermits(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		node, ctx := cell.Leader(), within(t, time.Minute)
		for _, path := range []string{"permit/2000/0", "permit/01", "permit/+1", "permit/2", "permits/1"} {
			_, err := node.Lock(ctx, "/seats/"+path)
			must(t, err)
		}
		s, err := recipes.NewSemaphore(node.Client, "/seats", 2)
		must(t, err)
		for range 2 {
			_, err := s.TryAcquire(ctx)
			must(t, err)
		}
		_, err = s.TryAcquire(ctx)
		wantErr(t, err, chubby.ErrLockHeld)
	})
}

// createMembers creates the files of n members of the group at /workers.
func createMembers(t *testing.T, node *chubby.Node, n int, metadata []byte) {
	t.Helper()
	for names := range slices.Chunk(recipes.Numbered(n), 100) {
		var ops []chubby.Op
		for _, name := range names {
			ops = append(ops, chubby.OpCreate(fmt.Sprint("/workers/w", name), metadata, chubby.CreateOptions{Ephemeral: true}))
		}
		_, err := node.Txn(t.Context(), chubby.Txn{Then: ops})
		must(t, err)
	}
}

// On a remote client, the members of a group cost about as much as a listing with contents.
func TestMembersCostOneListing(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		createMembers(t, cell.Leader(), 1000, []byte("10.0.0.1:80"))
		client := cell.Dial()
		g, err := recipes.NewGroup(client, "/workers")
		must(t, err)
		listing := testing.AllocsPerRun(2, func() { _, err := client.ListContents(t.Context(), "/workers"); must(t, err) })
		members := testing.AllocsPerRun(2, func() { _, err := g.Members(t.Context()); must(t, err) })
		if members > 3*listing {
			t.Errorf("got %v allocations for Members, and %v for a listing", members, listing)
		}
	})
}

// A group that is too large for one response is listed whole and in order, with metadata that the caller may change.
func TestMembersOfGroupLargerThanOneResponse(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		node, metadata := cell.Leader(), bytes.Repeat([]byte("m"), 1000)
		createMembers(t, node, 1200, metadata)
		setFile(t, t.Context(), node, "/workers/README", "no member")
		for _, c := range []*chubby.Client{node.Client, node.Client, cell.Dial()} {
			g, err := recipes.NewGroup(c, "/workers")
			must(t, err)
			list, err := g.Members(t.Context())
			must(t, err)
			sorted := slices.IsSortedFunc(list, func(a, b recipes.Member) int { return strings.Compare(a.ID, b.ID) })
			if len(list) != 1200 || !sorted {
				t.Fatalf("got %d members, sorted: %v; want 1200, sorted", len(list), sorted)
			}
			for _, m := range list {
				if !bytes.Equal(m.Metadata, metadata) || m.Joined == 0 || m.Revision == 0 {
					t.Fatalf("got the member %+v", m)
				}
				clear(m.Metadata)
			}
		}
	})
}
