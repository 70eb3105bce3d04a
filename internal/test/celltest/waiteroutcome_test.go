package celltest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// awaitFirstWaiter waits until a call is in the queue of the lock at path.
func awaitFirstWaiter(t *testing.T, n *chubby.Node, path string) {
	t.Helper()
	for ctx := within(t, time.Minute); ; time.Sleep(100 * time.Millisecond) {
		info, err := n.LockInfo(ctx, path)
		if err != nil {
			t.Fatal(err)
		}
		if info.Waiters > 0 {
			return
		}
	}
}

// A waiter learns of a grant that reaches its node only inside a snapshot.
func TestWaiterLearnsOfGrantInsideSnapshot(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		waiter := others(3, cell.Index(leader))[0]
		held, granted := mustLock(t, leader, "/l"), make(chan error, 1)
		go func() {
			_, err := cell.Node(waiter).Lock(within(t, time.Minute), "/l")
			granted <- err
		}()
		awaitFirstWaiter(t, leader, "/l")
		cell.Partition([]int{waiter}, others(3, waiter))
		for i := range 600 {
			if i == 200 { // Earlier entries may be in requests that arrive after the partition.
				mustUnlock(t, held)
			}
			mustSet(t, leader, "/k", strings.Repeat("x", 2000))
			time.Sleep(8 * time.Millisecond)
		}
		cell.Heal()
		if err := <-granted; err != nil {
			t.Error(err)
		}
	}, func(o *chubby.Options) { o.MaxLogBytes = 64 << 10 })
}

// Sessions with one deadline all expire, although they hold more locks than one command frees.
func TestLargeSessionsExpireTogether(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		client := cell.Dial()
		for i := range 3 {
			s, err := client.NewSession(t.Context(), chubby.SessionOptions{})
			for n := 0; n < 501 && err == nil; n++ {
				_, err = s.Lock(t.Context(), fmt.Sprintf("/%d/%d", i, n))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * time.Second) // One KeepAlive gives all sessions the same deadline.
		cell.CrashClient(client)
		ctx := within(t, 15*time.Second)
		for i := range 3 {
			if _, err := cell.Leader().Lock(ctx, fmt.Sprintf("/%d/0", i)); err != nil {
				t.Error(err)
			}
		}
	})
}

// A remote Campaign that can no longer write its value returns the reason when its turn comes.
func TestRemoteCampaignIsRefusedAtItsTurn(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		client, node := cell.Dial(), cell.Leader()
		held, ended := mustLock(t, node, "/a/b"), make(chan error, 1)
		go func() {
			_, err := client.Campaign(within(t, 10*time.Second), "/a/b", []byte("me"))
			ended <- err
		}()
		awaitFirstWaiter(t, node, "/a/b")
		mustSet(t, node, "/a", "")
		mustUnlock(t, held)
		if err := <-ended; !errors.Is(err, chubby.ErrNotDir) {
			t.Errorf("got %v, want ErrNotDir", err)
		}
	})
}
