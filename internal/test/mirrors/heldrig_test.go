package mirrors

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

// holding is a cell for the tests of writes that wait for the mirror.
type holding struct{ meeting }

// startHolding returns a cell without Join, unless an option sets Expect. Its key /k has the saved value "1".
func startHolding(t *testing.T, size int, opts ...func(*chubby.Options)) holding {
	return holding{startWithoutJoin(t, new(memmirror.Store), size, opts...).fill()}
}

func expecting(size int) func(*chubby.Options) { return func(o *chubby.Options) { o.Expect = size } }

func (h holding) check(err error) {
	if h.t.Helper(); err != nil {
		h.t.Fatal(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// wantQuick fails if a call returns an error, or takes longer than limit.
func (h holding) wantQuick(name string, limit time.Duration, call func(context.Context) error) {
	h.t.Helper()
	if err := call(h.within(limit)); err != nil {
		h.t.Errorf("%s: %v", name, err)
	}
}

// spawn runs f until the test ends, or until stop is called.
func (h holding) spawn(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(h.t.Context())
	done := make(chan struct{})
	go func() { defer close(done); f(ctx) }()
	h.t.Cleanup(func() { <-done })
	return cancel
}

func (h holding) someFollower() *chubby.Node {
	nodes := h.Nodes()
	if nodes[0] == h.Leader() {
		return nodes[len(nodes)-1]
	}
	return nodes[0]
}

// blockSaves makes the store take only the head, so that the cell keeps its lease.
func (h holding) blockSaves() { refuseSaves(h.links...) }

func (h holding) allowSaves() {
	for _, l := range h.links {
		l.OnSwap(nil)
	}
}

// setUnsaved makes a write whose caller gives up, because the store does not take it.
func (h holding) setUnsaved(c *chubby.Client, path, value string) {
	h.t.Helper()
	if _, err := c.Set(h.within(300*time.Millisecond), path, []byte(value)); !errors.Is(err, chubby.ErrUncertain) {
		h.t.Fatalf("the write of %s returned %v, want ErrUncertain", path, err)
	}
}

// crashAndRestart lets no replica save or hand over, and starts all again with a store that works.
func (h holding) crashAndRestart() {
	var running []int
	for _, n := range h.Nodes() {
		running = append(running, h.Index(n))
	}
	h.cutStore(true)
	h.eachRunning(h.Crash)
	h.allowSaves()
	h.cutStore(false)
	each(len(running), func(i int) { h.Restart(running[i]) })
}

// wantValue waits for the next cell if need be. "" stands for no key.
func (h holding) wantValue(path, value string) {
	h.t.Helper()
	e, err := h.Nodes()[0].Get(h.within(2*time.Minute), path)
	if string(e.Data) != value || err != nil && !errors.Is(err, chubby.ErrNotFound) {
		h.t.Fatalf("%s has %.20q, %v; want %.20q", path, e.Data, err, value)
	}
}

// addFromSnapshot starts a replica that gets the present state as a snapshot.
func (h holding) addFromSnapshot() *chubby.Node {
	h.t.Helper()
	for _, n := range h.Nodes() {
		h.check(n.Snapshot(h.within(time.Second)))
	}
	n := h.Node(h.Add())
	h.check(n.WaitReady(h.within(time.Minute)))
	return n
}
