package celltest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// A client that crashes with a key in its cache does not block writes to that key forever, even if
// the Raft leader keeps changing.
func TestCrashedCacheDoesNotBlockWriteAcrossElections(t *testing.T) {
	t.Parallel()
	// A write waits until every cached copy of the key has been dropped or has expired.
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		writer, dead := cell.Dial(), caching(cell)
		mustSet(t, cell.Leader(), "/f", "old")
		cached(t, dead, "/f")
		cell.CrashClient(dead)
		handOver := func() {
			leader := cell.Leader()
			_ = leader.TransferLeadership(context.Background(), fmt.Sprint("n", (cell.Index(leader)+1)%3))
			time.Sleep(1200 * time.Millisecond)
		}
		handOver()
		defer repeat(t, handOver)()
		if _, err := writer.Set(within(t, 8*time.Second), "/f", []byte("new")); err != nil {
			t.Error(err)
		}
	}, withoutLog)
}

// A disconnected client's cache does not return a value that has been overwritten, even if a new
// Raft leader handled the write.
func TestLeaderChangeLeavesNoStaleCache(t *testing.T) {
	t.Parallel()
	// A client may use its cache only until its cache lease expires. The new Raft leader must delay
	// the write until then.
	for _, silence := range []time.Duration{0, 400 * time.Millisecond, 900 * time.Millisecond, 1300 * time.Millisecond} {
		for terms := 1; terms <= 2; terms++ {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				for i := range 3 {
					// This equals the worst allowed drift: the members' clocks run 1% fast, and the
					// client's clock 1% slow.
					cell.Skew(i, 20_000)
				}
				leader, reader := cell.Leader(), caching(cell)
				mustSet(t, leader, "/f", "old")
				cached(t, reader, "/f")
				// Caching another key renews the client's cache lease.
				wantNow(t, reader, "/other", "")
				cutAllClients(cell)
				defer cell.Heal()
				for range terms {
					time.Sleep(silence / time.Duration(terms))
					// The leader counts the time without contact to the client only up to the last
					// moment when a quorum confirmed its leadership. A read triggers such a
					// confirmation.
					if _, err := leader.Stat(t.Context(), "/"); err != nil {
						t.Fatal(err)
					}
					next := cell.Node((cell.Index(leader) + 1) % 3)
					mustHandOver(t, leader, next)
					leader = next
				}
				if e, err := reader.Get(within(t, time.Millisecond), "/f"); err != nil || string(e.Data) != "old" {
					t.Fatalf("silence %v, %d terms: the cache lease is over too early for this test: %v", silence, terms, err)
				}
				mustSet(t, leader, "/f", "new")
				if e, err := reader.Get(within(t, time.Millisecond), "/f"); err == nil {
					t.Errorf("silence %v, %d terms: the client read %q after the write", silence, terms, e.Data)
				}
			}, withoutLog)
		}
	}
}
