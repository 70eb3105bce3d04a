package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// What the simulation of pods needs to know of time. Whoever waits for AutoReplace waits for no longer than the cell takes to elect,
// to take a node in and to have it catch up.
const (
	autoReplace = 20 * time.Second
	healTime    = 3 * autoReplace
)

// set is a cell as a StatefulSet runs it: pods that come and go with one configuration for all, which nobody changes for their sake.
// Its volumes get lost and come back, and its addresses pass to others.
type set struct {
	t     *testing.T
	rng   *rand.Rand
	net   *memnet.Net
	first int // so many pods are in Peers
	pods  []*pod
	moved int // so often all addresses have changed
	start time.Time
	tally Tally

	mu    sync.Mutex
	nodes map[*pod]*chubby.Node // those that run
	acked []string              // files whose writes were acknowledged
	lines []string
}

// pod is a place for a node, with a volume.
type pod struct {
	id     string
	disk   *hook.Disk
	shelf  *hook.Disk // a volume that it had before; nil = none that can come back
	hooks  *hook.Hooks
	beside bool // it is a second pod of this ID, with an address that the configuration does not name
}

func newSet(t *testing.T, seed uint64) *set {
	s := &set{t: t, rng: rand.New(rand.NewPCG(seed, 2)), net: memnet.New(), start: time.Now(), tally: make(Tally), nodes: make(map[*pod]*chubby.Node)}
	s.net.Fast()
	s.first = []int{3, 3, 3, 5}[s.rng.IntN(4)]
	for i := range s.first {
		s.pods = append(s.pods, &pod{id: fmt.Sprint("web-", i), disk: new(hook.Disk)})
	}
	return s
}

// host is the machine of a pod, by the name that the configuration has for it.
func (s *set) host(p *pod) string {
	if p.beside {
		return p.id + ".beside"
	}
	return fmt.Sprintf("%s.%d", p.id, s.moved)
}

// options are the same for all pods, but for the name.
func (s *set) options(p *pod) chubby.Options {
	o := chubby.Options{ID: p.id, Cell: "test", Listen: s.host(p) + ":1", AutoReplace: autoReplace, Peers: make(map[string]string)}
	for i, q := range s.pods {
		if i < s.first {
			o.Peers[q.id] = s.host(q) + ":1"
		}
	}
	for _, id := range []string{"web-0", "web-1"} { // the same again, as a service's name would give
		o.Join = append(o.Join, o.Peers[id])
	}
	return o
}

// up starts the node of a pod, unless it runs.
func (s *set) up(p *pod) {
	if s.node(p) != nil {
		return
	}
	o := s.options(p)
	p.hooks = &hook.Hooks{Disk: p.disk}
	o.Hooks, o.Network, o.Logger = p.hooks, s.net.Host(s.host(p)), slog.New(&scribe{s, p})
	n, err := chubby.Open(o)
	if err != nil {
		s.wrong("open %s: %v", p.id, err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes[p] = n
}

// down ends it, in good order or as a power cut does.
func (s *set) down(p *pod) {
	n := s.node(p)
	if n == nil {
		return
	}
	s.mu.Lock()
	delete(s.nodes, p)
	s.mu.Unlock()
	if s.rng.IntN(2) == 0 {
		p.hooks.Abrupt.Store(true)
		p.disk.Crash()
	}
	if err := n.Close(); err != nil {
		s.wrong("close %s: %v", p.id, err)
	}
}

func (s *set) node(p *pod) *chubby.Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[p]
}

// lose gives a pod, which is down, another volume. The old one may come back.
func (s *set) lose(p *pod) { p.shelf, p.disk = p.disk, new(hook.Disk) }

func (s *set) note(format string, args ...any) {
	line := fmt.Sprintf("%9.3fs ", time.Since(s.start).Seconds()) + fmt.Sprintf(format, args...)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lines = append(s.lines, line)
}

func (s *set) wrong(format string, args ...any) {
	s.t.Errorf(format, args...)
	s.note("WRONG: "+format, args...)
}

// write adds files, through whichever node, and remembers those that were acknowledged: whatever happens later, they are there.
func (s *set) write(ctx context.Context, rng *rand.Rand, pods []*pod) {
	for i := 0; ctx.Err() == nil; i++ {
		pause(ctx, 500*time.Millisecond)
		n := s.node(pods[rng.IntN(len(pods))])
		if n == nil {
			continue
		}
		path := fmt.Sprint("/written/", i)
		call, cancel := context.WithTimeout(ctx, time.Second)
		_, err := n.Set(call, path, nil)
		cancel()
		if err == nil {
			s.mu.Lock()
			s.acked = append(s.acked, path)
			s.mu.Unlock()
		}
	}
}

// settle waits until all pods run in one cell, as voters, without anybody's help but one: who deletes the volume of a node that says
// that it was removed.
func (s *set) settle(after string) bool {
	for _, p := range s.pods {
		s.up(p)
	}
	deadline := time.Now().Add(healTime)
	for ; time.Now().Before(deadline); time.Sleep(time.Second) {
		for _, p := range s.pods {
			n := s.node(p)
			if n == nil || n.Err() == nil {
				continue
			}
			if !errors.Is(n.Err(), chubby.ErrRemoved) {
				s.wrong("after %s: %s ended: %v", after, p.id, n.Err())
				return false
			}
			s.note("%s says that it was removed, and gets an empty volume", p.id)
			s.tally["removed disk"]++
			s.down(p)
			p.disk, p.shelf = new(hook.Disk), nil
			s.up(p)
			deadline = time.Now().Add(healTime)
		}
		if s.whole() {
			s.note("whole after %s", after)
			return s.keeps(after)
		}
	}
	s.wrong("after %s: not one whole cell within %v:%s", after, healTime, s.report())
	return false
}

// whole reports whether all pods are ready voters of one cell, which has no others.
func (s *set) whole() bool {
	cell := ""
	for _, p := range s.pods {
		n := s.node(p)
		if n == nil {
			return false
		}
		st := n.Status()
		voters := 0
		for _, m := range st.Members {
			if m.Voter {
				voters++
			}
		}
		if cell == "" {
			cell = st.CellID
		}
		if !st.Ready || st.CellID != cell || voters != len(s.pods) || len(st.Members) != voters {
			return false
		}
	}
	return true
}

// keeps reports whether each node has all that was acknowledged, and a sound state.
func (s *set) keeps(after string) bool {
	s.mu.Lock()
	acked := slices.Clone(s.acked)
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, p := range s.pods {
		n := s.node(p)
		if err := n.Check(ctx); err != nil {
			s.wrong("after %s: %s: %v", after, p.id, err)
			return false
		}
		for _, path := range acked {
			if _, err := n.Get(ctx, path); err != nil {
				s.wrong("after %s: %s has lost an acknowledged write: %v", after, p.id, err)
				return false
			}
		}
	}
	return true
}

func (s *set) report() string {
	var b strings.Builder
	for _, p := range s.pods {
		if n := s.node(p); n != nil {
			st := n.Status()
			fmt.Fprintf(&b, "\n  %s: %s in cell %.8s, ready %v, leader %q, %d members, waits: %s", p.id, st.Role, st.CellID, st.Ready, st.LeaderID, len(st.Members), st.Waits)
		}
	}
	return b.String()
}

// scribe notes what nodes log.
type scribe struct {
	s *set
	p *pod
}

func (w *scribe) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }
func (w *scribe) WithAttrs([]slog.Attr) slog.Handler           { return w }
func (w *scribe) WithGroup(string) slog.Handler                { return w }
func (w *scribe) Handle(_ context.Context, l slog.Record) error {
	text := l.Message
	l.Attrs(func(a slog.Attr) bool { text += " " + a.String(); return true })
	w.s.note("%s: %s", w.s.host(w.p), text)
	return nil
}
