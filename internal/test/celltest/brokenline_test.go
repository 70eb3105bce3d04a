package celltest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A member and the cell leader do not reach each other, and both reach a third. The member's program has all that it had: writes, reads,
// locks and their queue, watches, and what operators ask; and the cell keeps its leader. When the line is back nobody needs the third.
func TestBrokenLineToLeader(t *testing.T) {
	t.Parallel()
	journals := new(journals)
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		at := cell.Index(leader)
		far, third := others(3, at)[0], others(3, at)[1]
		held := mustLock(t, cell.Node(far), "/held").Context()
		taken := mustLock(t, leader, "/taken")
		term := leader.Status().Term
		cell.Cut(at, far)
		cell.Cut(far, at)
		began := time.Now()
		mustSet(t, cell.Node(far), "/a", "1")
		if d := time.Since(began); d > 4*time.Second {
			t.Errorf("the first write took %v", d)
		}
		seen := make(chan string, 1)
		go func() {
			for e, err := range cell.Node(far).Watch(t.Context(), "/w", chubby.WatchOptions{}) {
				if err != nil {
					t.Error(err)
				}
				seen <- e.Path
				return
			}
		}()
		next := make(chan *chubby.Lock, 1)
		go func() {
			l, err := cell.Node(far).Lock(within(t, time.Minute), "/taken")
			if err != nil {
				t.Error(err)
			}
			next <- l
		}()
		time.Sleep(time.Minute / 2)
		for i := range 20 {
			v := fmt.Sprint(i)
			mustSet(t, leader, "/w", v)
			wantGet(t, cell.Node(far), "/w", v)
		}
		if path := <-seen; path != "/w" {
			t.Errorf("the watch saw %q", path)
		}
		mustUnlock(t, taken)
		mustUnlock(t, <-next)
		if _, err := cell.Node(far).Members(within(t, time.Second)); err != nil {
			t.Errorf("what an operator asks: %v", err)
		}
		if held.Err() != nil {
			t.Errorf("its lock is lost: %v", context.Cause(held))
		}
		if now := leader.Status().Term; now != term {
			t.Errorf("the term went from %d to %d", term, now)
		}

		cell.Heal()
		time.Sleep(10 * time.Second)
		cell.Crash(third)
		began = time.Now()
		mustSet(t, cell.Node(far), "/a", "2")
		if d := time.Since(began); d > 100*time.Millisecond {
			t.Errorf("the line has long been back, and a write without the third member took %v", d)
		}
		cell.Restart(third)
		told := strings.Join(journals.take(fmt.Sprint("n", far)), "\n")
		for _, line := range []string{fmt.Sprintf(`msg="line to member broken" member=n%d relay=n%d`, at, third), fmt.Sprintf(`msg="line to member mended" member=n%d`, at)} {
			if strings.Count(told, line) != 1 {
				t.Errorf("not once in the log: %s\n%s", line, told)
			}
		}
	}, journals.options, func(o *chubby.Options) { o.Secret = []byte(strings.Repeat("s", 32)) })
}
