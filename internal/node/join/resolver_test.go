package join

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/leadership"
)

// The DNS resolver waits for a slow lookup only as long as its caller allows, and remembers an
// address for a while after it disappears from DNS.
func TestResolverBoundsWaitsAndKeepsAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		takes := 10 * time.Second
		answer, fails := []string{"a:1", "b:1"}, error(nil)
		g := &resolver{names: []string{"all:1"}, retention: 30 * time.Second, life: life.New(slog.New(slog.DiscardHandler), func() {})}
		g.resolve = func(context.Context, string) ([]string, error) {
			asked.Add(1)
			time.Sleep(takes)
			return answer, fails
		}
		look := func(most time.Duration) (took time.Duration) {
			began := time.Now()
			g.refresh(most)
			return time.Since(began)
		}
		want := func(when string, known ...string) {
			t.Helper()
			if got := g.currentAddrs(); !slices.Equal(got, known) {
				t.Errorf("%s: %v, want %v", when, got, known)
			}
		}
		for range 3 {
			if took := look(time.Second); took != time.Second {
				t.Errorf("it waits for %v", took)
			}
		}
		// Only one lookup runs at a time, so the three calls must have shared it.
		if want("not responded yet", "all:1"); asked.Load() != 1 || g.lookupError("all:1") == nil {
			t.Errorf("%d questions", asked.Load())
		}
		look(time.Minute)
		want("answered", "a:1", "b:1")
		takes, answer = 0, []string{"b:1", "c:1"}
		time.Sleep(3 * time.Second)
		look(time.Second)
		want("part of them", "a:1", "b:1", "c:1")
		time.Sleep(3 * time.Second)
		look(time.Second)
		want("a has gone", "b:1", "c:1")
		if lately, all := g.recentAddrs(); !slices.Equal(lately, []string{"a:1", "b:1", "c:1"}) || !all {
			t.Errorf("lately %v, all: %v", lately, all)
		}
		answer, fails = nil, errors.New("no answer")
		look(time.Second)
		want("the name service fails", "all:1", "b:1", "c:1")
		if _, all := g.recentAddrs(); all || !errors.Is(g.lookupError("all:1"), fails) {
			t.Errorf("all: %v, lacks: %v", all, g.lookupError("all:1"))
		}
		g.life.Cancel()
		g.life.Wait()
	})
}

// A node that is searching for peers limits its DNS lookups per second, even if a peer's messages
// prompt it to search again every millisecond.
func TestPeerSearchLimitsDNSLookupsPerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := new(testNetwork)
		n := w.open(t, Config{ID: "a", Join: []string{"a:1"}, Settings: leadership.Settings{Expect: 2}})
		if err := n.Enter(); err != nil {
			t.Fatal(err)
		}
		for i := range 1000 {
			n.noteFounderState("b", []byte{byte(i)})
			time.Sleep(time.Millisecond)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.lookups > maxRoundsPerSecond+1 {
			t.Errorf("%d rounds in a second", w.lookups)
		}
	})
}

// Nodes that are given a fixed list of members (Peers) form a cell without searching DNS for other
// nodes.
func TestNodesWithoutExpectDoNoDNSLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := new(testNetwork)
		for _, id := range []string{"a", "b"} {
			n := w.open(t, Config{ID: id, Peers: map[string]string{"a": "a:1", "b": "b:1"}, Join: []string{"all:1"}})
			if err := n.Enter(); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		if n := w.at("a:1"); w.lookups != 0 || n.Joiner.mu.discoveredAddr != "" || !n.isRunning() {
			t.Errorf("%d lookups, address %q, runs: %v", w.lookups, n.Joiner.mu.discoveredAddr, n.isRunning())
		}
	})
}
