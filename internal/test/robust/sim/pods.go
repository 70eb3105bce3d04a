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

// The times of the simulated StatefulSet. healTime covers AutoReplace, an election, and the joining
// and catching up of a node.
const (
	autoReplace = 20 * time.Second
	healTime    = 3 * autoReplace
)

// podSet is a cell as a StatefulSet runs it. Its pods come and go with one configuration for all,
// which nobody changes. Volumes get lost and come back, and addresses pass to other nodes.
type podSet struct {
	t              *testing.T
	rng            *rand.Rand
	net            *memnet.Net
	founders       int // the number of pods that are in Peers
	pods           []*pod
	addressChanges int // how often all addresses have changed
	start          time.Time
	tally          Tally

	mu       sync.Mutex
	nodes    map[*pod]*chubby.Node // the nodes that run
	acked    []string              // files whose writes were acknowledged
	timeline []string
}

// pod is a pod of a StatefulSet, with its volume.
type pod struct {
	id        string
	disk      *hook.Disk
	oldDisk   *hook.Disk // the pod's previous volume, which may come back; nil = none
	hooks     *hook.Hooks
	duplicate bool // the pod is a second one with this ID, at an address that Peers does not name
}

func newPodSet(t *testing.T, seed uint64) *podSet {
	s := &podSet{
		t:     t,
		rng:   rand.New(rand.NewPCG(seed, 2)),
		net:   memnet.New(),
		start: time.Now(),
		tally: make(Tally),
		nodes: make(map[*pod]*chubby.Node),
	}
	s.net.Fast()
	s.founders = []int{3, 3, 3, 5}[s.rng.IntN(4)]
	for i := range s.founders {
		s.pods = append(s.pods, &pod{id: fmt.Sprint("web-", i), disk: new(hook.Disk)})
	}
	return s
}

// hostName returns the name of a pod's machine.
func (s *podSet) hostName(p *pod) string {
	if p.duplicate {
		return p.id + ".beside"
	}
	return fmt.Sprintf("%s.%d", p.id, s.addressChanges)
}

// options returns a pod's options, which differ between pods only in ID and address.
func (s *podSet) options(p *pod) chubby.Options {
	o := chubby.Options{
		ID:          p.id,
		Cell:        "test",
		Listen:      s.hostName(p) + ":1",
		AutoReplace: autoReplace,
		Peers:       make(map[string]string),
	}
	for i, q := range s.pods {
		if i < s.founders {
			o.Peers[q.id] = s.hostName(q) + ":1"
		}
	}
	for _, id := range []string{"web-0", "web-1"} { // addresses of Peers again, as the name of a service would give
		o.Join = append(o.Join, o.Peers[id])
	}
	return o
}

// startPod starts the node of a pod, unless it runs.
func (s *podSet) startPod(p *pod) {
	if s.node(p) != nil {
		return
	}
	o := s.options(p)
	p.hooks = &hook.Hooks{Disk: p.disk}
	o.Hooks, o.Network, o.Logger = p.hooks, s.net.Host(s.hostName(p)), slog.New(&podLogHandler{s, p})
	n, err := chubby.Open(o)
	if err != nil {
		s.errorf("open %s: %v", p.id, err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes[p] = n
}

// stopPod ends the node of a pod, either by Close or by a power cut.
func (s *podSet) stopPod(p *pod) {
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
		s.errorf("close %s: %v", p.id, err)
	}
}

func (s *podSet) node(p *pod) *chubby.Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[p]
}

// loseVolume gives a stopped pod an empty volume. The old volume may come back.
func (s *podSet) loseVolume(p *pod) { p.oldDisk, p.disk = p.disk, new(hook.Disk) }

func (s *podSet) logf(format string, args ...any) {
	line := fmt.Sprintf("%9.3fs ", time.Since(s.start).Seconds()) + fmt.Sprintf(format, args...)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timeline = append(s.timeline, line)
}

func (s *podSet) errorf(format string, args ...any) {
	s.t.Errorf(format, args...)
	s.logf("WRONG: "+format, args...)
}

// writeFiles adds files through random nodes, and remembers the acknowledged ones. These files must
// exist whatever happens later.
func (s *podSet) writeFiles(ctx context.Context, rng *rand.Rand, pods []*pod) {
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

// awaitHealed starts all pods, and waits until they are the voters of one cell. The only help that
// it gives is to delete the volume of a node that says that it was removed.
func (s *podSet) awaitHealed(after string) bool {
	for _, p := range s.pods {
		s.startPod(p)
	}
	deadline := time.Now().Add(healTime)
	for ; time.Now().Before(deadline); time.Sleep(time.Second) {
		for _, p := range s.pods {
			n := s.node(p)
			if n == nil || n.Err() == nil {
				continue
			}
			if !errors.Is(n.Err(), chubby.ErrRemoved) {
				s.errorf("after %s: %s ended: %v", after, p.id, n.Err())
				return false
			}
			s.logf("%s says that it was removed, and gets an empty volume", p.id)
			s.tally["removed disk"]++
			s.stopPod(p)
			p.disk, p.oldDisk = new(hook.Disk), nil
			s.startPod(p)
			deadline = time.Now().Add(healTime)
		}
		if s.isWhole() {
			s.logf("whole after %s", after)
			return s.checkContents(after)
		}
	}
	s.errorf("after %s: not one whole cell within %v:%s", after, healTime, s.describeState())
	return false
}

// isWhole reports whether all pods are ready voters of one cell, which has no other members.
func (s *podSet) isWhole() bool {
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

// checkContents reports whether each node has all acknowledged writes, and a sound state.
func (s *podSet) checkContents(after string) bool {
	s.mu.Lock()
	acked := slices.Clone(s.acked)
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, p := range s.pods {
		n := s.node(p)
		if err := n.Check(ctx); err != nil {
			s.errorf("after %s: %s: %v", after, p.id, err)
			return false
		}
		for _, path := range acked {
			if _, err := n.Get(ctx, path); err != nil {
				s.errorf("after %s: %s has lost an acknowledged write: %v", after, p.id, err)
				return false
			}
		}
	}
	return true
}

func (s *podSet) describeState() string {
	var b strings.Builder
	for _, p := range s.pods {
		if n := s.node(p); n != nil {
			st := n.Status()
			fmt.Fprintf(&b, "\n  %s: %s in cell %.8s, ready %v, leader %q, %d members, waits: %s",
				p.id, st.Role, st.CellID, st.Ready, st.LeaderID, len(st.Members), st.Waits)
		}
	}
	return b.String()
}

// podLogHandler writes what a pod's node logs into the timeline.
type podLogHandler struct {
	s *podSet
	p *pod
}

func (w *podLogHandler) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }
func (w *podLogHandler) WithAttrs([]slog.Attr) slog.Handler           { return w }
func (w *podLogHandler) WithGroup(string) slog.Handler                { return w }
func (w *podLogHandler) Handle(_ context.Context, l slog.Record) error {
	text := l.Message
	l.Attrs(func(a slog.Attr) bool { text += " " + a.String(); return true })
	w.s.logf("%s: %s", w.s.hostName(w.p), text)
	return nil
}
