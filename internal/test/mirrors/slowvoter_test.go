package mirrors

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A deploy closes three replicas of six on machines that are short of CPU. At first no two replicas run at the same
// time, and then, for some turns of a second, no quorum does. The other three keep the cell.
func TestCloseOutwaitsVotersThatRespondInTurns(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, tt := range []struct {
		alone time.Duration
		turns int
	}{{3500 * time.Millisecond, 0}, {time.Second, 9}} {
		inBubble(t, tt.turns, func(t *testing.T) {
			g := startWithoutJoin(t, new(memmirror.Store), 6, defaultTimeouts).fill()
			g.Partition([]int{0}, []int{1}, []int{2}, []int{3}, []int{4}, []int{5})
			var closing sync.WaitGroup
			closing.Go(func() { all(g.Stop) })
			time.Sleep(tt.alone)
			for turn := range tt.turns {
				g.Partition([]int{turn % 3, 4, 5}, []int{(turn + 1) % 3, (turn + 2) % 3, 3})
				time.Sleep(time.Second)
			}
			g.Heal()
			closing.Wait()
			g.want("1", 10*time.Second)
		})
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
