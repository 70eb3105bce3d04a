package mirrors

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// Replicas that all close just after their new cell's first write keep that write, and the next cell starts at once.
func TestCloseOfNewCellFreesHead(t *testing.T) {
	step := 100 * time.Millisecond
	if slow.Enabled() {
		step = 10 * time.Millisecond
	}
	for _, delay := range []time.Duration{0, time.Millisecond, 10 * time.Millisecond} {
		for wait := time.Duration(0); wait <= 150*time.Millisecond; wait += step {
			inBubble(t, []time.Duration{delay, wait}, func(t *testing.T) {
				link := newLink()
				g := startGroup(t, using(link))
				g.Delay(delay, delay)
				g.set("1")
				time.Sleep(wait)
				all(g.Stop)
				if head := link.Store.Values()["head"]; !strings.Contains(head, `"closed"`) {
					t.Errorf("the head is %s", head)
				}
				all(g.Restart)
				g.want("1", 8*time.Second)
			})
		}
	}
}
