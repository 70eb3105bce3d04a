package mirrors

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// memWitness is a chubby.Witness.
type memWitness struct{ store memmirror.Store }

func (w *memWitness) Load(ctx context.Context) ([]byte, string, error) { return w.store.Load(ctx, "") }

func (w *memWitness) Swap(ctx context.Context, version string, value []byte) error {
	return w.store.Swap(ctx, "", version, value)
}

// startPair is startFilled for two replicas with a witness.
func startPair(t *testing.T, m chubby.Mirror) group {
	w := new(memWitness)
	g := startReplicas(t, 2, using(m), func(o *chubby.Options) { o.Witness = w })
	g.set("1")
	time.Sleep(8 * time.Second)
	return g
}

// stopWithGap begins to close each replica a gap after the previous one, and does not wait for that one's end.
func (g group) stopWithGap(first int, gap time.Duration) {
	size := len(g.Nodes())
	each(size, func(i int) {
		time.Sleep(time.Duration(i) * gap)
		g.Stop((first + i) % size)
	})
}

// A witness never says that it leaves. Still the next cell of a pair starts at once, and speaks of no loss.
func TestCloseOfPairFreesHead(t *testing.T) {
	for _, gap := range []time.Duration{0, 300 * time.Millisecond, 10 * time.Second} {
		inBubble(t, gap, func(t *testing.T) {
			g := startPair(t, newLink())
			g.set("2")
			g.stopWithGap(g.Index(g.Leader()), gap)
			g.Restart(0)
			g.Restart(1)
			g.want("2", 8*time.Second)
			if losses := g.log.takeLosses(); losses != "" {
				t.Error(losses)
			}
		})
	}
}

// The Raft leader of a pair has crashed. The witness stays, but saves nothing, so the follower's Close must.
func TestFollowerOfPairSavesLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		g := startPair(t, link)
		leader := g.Index(g.Leader())
		holdWrites(t, link, "changes")
		g.set("2")
		time.Sleep(time.Second)
		g.Crash(leader)
		link.OnSwap(nil)
		g.Stop(1 - leader)
		if head := link.Store.Values()["head"]; strings.Contains(head, "closed") {
			t.Errorf("the Raft leader may only be cut off, but the head is %s", head)
		}
		g.Restart(0)
		g.Restart(1)
		g.want("2", 30*time.Second)
	})
}

// The last save takes longer than a silent head lives. Waiting replicas begin only after it, and then at once.
func TestWaitingReplicasAwaitLongLastSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		old := startFilled(t, using(link), lagging)
		next := startGroup(t, using(link.Store.NewLink()))
		old.Stop(1)
		old.Stop(2)
		time.Sleep(5 * time.Second)
		began := time.Now()
		link.OnSwap(func(name string, _ int, write func() error) error {
			switch {
			case name == "head":
			case time.Since(began) < 2800*time.Millisecond: // So Close has no attempt left for the head.
				return errors.New("connection reset")
			default:
				time.Sleep(9800 * time.Millisecond)
			}
			return write()
		})
		for _, path := range []string{"/a", "/b", "/c"} { // They need two slow writes.
			old.setPath(path, noise(200<<10))
		}
		old.set("2")
		old.Stop(0)
		next.want("2", 5*time.Second)
		if losses := next.log.takeLosses(); losses != "" {
			t.Error(losses)
		}
	})
}

// The store refuses the copy, which only the Raft leader has tried to write. Quick restarts still pass the keys on.
func TestMirrorThatIsBehindReplacesNoHeir(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for first := range 3 {
		inBubble(t, first, func(t *testing.T) {
			link := newLink()
			link.MaxBytes.Store(32 << 10)
			g := startFilled(t, using(link))
			g.setPath("/large", noise(64<<10))
			g.set("2")
			time.Sleep(35 * time.Second)
			g.Delay(5*time.Millisecond, 10*time.Millisecond)
			leader := g.Index(g.Leader())
			for i := range 3 {
				g.Restart((leader + first + i) % 3)
			}
			g.want("2", time.Minute)
		})
	}
}
