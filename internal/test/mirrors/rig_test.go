package mirrors

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/shellenv"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func TestMain(m *testing.M) {
	shellenv.Hide()
	slow.CollectGarbageLessOften()
	os.Exit(m.Run())
}

// group is three replicas without disks. Each group has its own network, like replicas with their own Join.
type group struct {
	*chubbytest.Cell
	t   *testing.T
	log *logBuffer
}

func newLink() *memmirror.Link { return new(memmirror.Store).NewLink() }

func using(m chubby.Mirror) func(*chubby.Options) { return func(o *chubby.Options) { o.Mirror = m } }

func startGroup(t *testing.T, opts ...func(*chubby.Options)) group {
	return startReplicas(t, 3, opts...)
}

func startReplicas(t *testing.T, size int, opts ...func(*chubby.Options)) group {
	g := group{t: t, log: new(logBuffer)}
	g.Cell = chubbytest.NewCell(t, size, append(opts, func(o *chubby.Options) {
		o.Expect, o.Logger = size, slog.New(slog.NewTextHandler(g.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		o.HeartbeatTimeout = 500 * time.Millisecond // A cell that sends fewer heartbeats is cheaper to simulate.
	})...)
	t.Cleanup(func() { each(size, g.Crash) })
	return g
}

// startFilled returns a group whose key /k has had the value "1" for long enough to be saved.
func startFilled(t *testing.T, opts ...func(*chubby.Options)) group {
	g := startGroup(t, opts...)
	g.set("1")
	time.Sleep(8 * time.Second)
	return g
}

// inBubble runs a subtest in virtual time.
func inBubble(t *testing.T, name any, f func(*testing.T)) {
	t.Run(fmt.Sprint(name), func(t *testing.T) { synctest.Test(t, f) })
}

// all does something to the three replicas at the same moment.
func all(f func(int)) { each(3, f) }

func each(size int, f func(int)) {
	var wg sync.WaitGroup
	for i := range size {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

func (g group) restartAll(end func(int)) {
	all(end)
	all(g.Restart)
}

// roll restarts one replica after the other, and does not ask whether they are ready.
func (g group) roll(gap time.Duration) {
	for i := range 3 {
		g.Restart(i)
		time.Sleep(gap)
	}
}

// crashQuorum crashes two replicas at once, so that the third survives its cell.
func (g group) crashQuorum() {
	for _, step := range []func(int){g.Stall, g.Crash} {
		step(0)
		step(1)
	}
}

func (g group) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(g.t.Context(), d)
	g.t.Cleanup(cancel)
	return ctx
}

func (g group) set(value string) {
	g.t.Helper()
	g.setPath("/k", []byte(value))
}

func (g group) setPath(path string, data []byte) {
	g.t.Helper()
	if _, err := g.Nodes()[0].Set(g.within(time.Minute), path, data); err != nil {
		g.t.Fatal(err)
	}
}

// noise returns bytes that cannot be compressed.
func noise(size int) []byte {
	b := make([]byte, size)
	rand.Read(b)
	return b
}

// get returns the cell's first response about /k, which must come within the limit. "" means no key.
func (g group) get(limit time.Duration) string {
	g.t.Helper()
	e, err := g.Nodes()[0].Get(g.within(limit), "/k")
	if err != nil && !errors.Is(err, chubby.ErrNotFound) {
		g.t.Fatalf("no response within %v: %v; %s", limit, err, g.Nodes()[0].Status().Waits)
	}
	return string(e.Data)
}

func (g group) want(value string, limit time.Duration) {
	g.t.Helper()
	if got := g.get(limit); got != value {
		g.t.Fatalf("got %.40q, want %.40q", got, value)
	}
}

// wantWait fails unless each replica is in no cell long after a head could have died, and one gives the reason.
func (g group) wantWait(words ...string) {
	g.t.Helper()
	time.Sleep(30 * time.Second)
	reasons := ""
	for _, n := range g.Nodes() {
		s := n.Status()
		if reasons += s.Mirror.Waits + "\n"; s.CellID != "" {
			g.t.Fatalf("%s is in a cell", s.ID)
		}
	}
	for _, word := range append(words, "mirror") {
		if !strings.Contains(reasons, word) {
			g.t.Fatalf("no reason has the words %q:\n%s", word, reasons)
		}
	}
}

// risks returns the causes of the replicas' risks of Mirror.
func (g group) risks() (causes string) {
	for _, n := range g.Nodes() {
		for _, r := range n.Status().Risks {
			if r.Option == "Mirror" {
				causes += r.Cause + "\n"
			}
		}
	}
	return causes
}

// wantRisk fails unless a risk has the words. For "" there must be no risk.
func (g group) wantRisk(words string) {
	g.t.Helper()
	if got := g.risks(); !strings.Contains(got, words) || words == "" && got != "" {
		g.t.Fatalf("got the risks %q, want %q", got, words)
	}
}

// holdWrites makes the link's writes of one value time out. deliver then lets them arrive, and stops holding.
func holdWrites(t *testing.T, link *memmirror.Link, held string) (deliver func()) {
	late := make(chan func() error, 1000)
	link.OnSwap(func(name string, _ int, write func() error) error {
		if name != held {
			return write()
		}
		late <- write
		return errors.New("timeout")
	})
	return func() {
		t.Helper()
		if link.OnSwap(nil); len(late) == 0 {
			t.Fatalf("no write of the %s is on its way", held)
		}
		for len(late) > 0 {
			_ = (<-late)()
		}
	}
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// takeLosses returns the lines about lost keys, writes or cells since its last call.
func (l *logBuffer) takeLosses() (lines string) {
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.text.String()) {
		if strings.Contains(line, "keys") || strings.Contains(line, "writes") || strings.Contains(line, "lost cell") {
			lines += line
		}
	}
	l.text.Reset()
	return lines
}
