package mirrors

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A deploy closes three replicas of six on machines that are short of CPU: for 8 s, only three replicas run at a
// time. The other three mostly keep the cell. They cannot always, because a replica may hear from nobody for 5 s.
func TestCloseOutwaitsVotersThatRunInTurns(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const attempts = 20
	kept := 0
	sweep(t, attempts, attempts, func(t *testing.T, _ int, r *rand.Rand) {
		g := startWithoutJoin(t, new(memmirror.Store), 6, defaultTimeouts).fill()
		var turns sync.WaitGroup
		turns.Go(func() {
			for range 16 {
				stalled := r.Perm(6)[:3]
				all(func(i int) { g.Stall(stalled[i]) })
				time.Sleep(500 * time.Millisecond)
				all(func(i int) { g.Resume(stalled[i]) })
			}
		})
		time.Sleep(time.Second)
		all(func(i int) { _ = g.Node(i).Close() }) // Stop would end the stall.
		turns.Wait()
		if _, err := g.Node(3).Set(g.within(10*time.Second), "/k", nil); err == nil {
			kept++
		}
	})
	if t.Logf("%d of %d attempts have kept the cell", kept, attempts); kept < attempts/2 {
		t.Error("want at least half")
	}
}

// Close does not wait long for a removal that no quorum can commit, because Docker allows it only 10 s.
func TestCloseInLostCellEndsSoon(t *testing.T) {
	cases := []struct{ size, dead int }{{4, 2}, {2, 1}, {5, 3}, {5, 4}}
	if !slow.Enabled() {
		cases = cases[:1]
	}
	for _, tt := range cases {
		inBubble(t, fmt.Sprint(tt), func(t *testing.T) {
			g := startWithoutJoin(t, new(memmirror.Store), tt.size, defaultTimeouts).fill()
			leader := g.Index(g.Leader())
			for _, step := range []func(int){g.Stall, g.Crash} {
				each(tt.dead, func(i int) { step((leader + i) % tt.size) })
			}
			began := time.Now()
			if g.Stop((leader + tt.dead) % tt.size); time.Since(began) > 9*time.Second {
				t.Errorf("Close took %v", time.Since(began))
			}
		})
	}
}
