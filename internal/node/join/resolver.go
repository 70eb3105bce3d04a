package join

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
)

// A node with Expect knows the others by names. Each stands for all its addresses, and these change as replicas come and go, so the
// node looks them up again and again. Two things keep it from taking an answer as it is:
//
//   - Many tell only some of the addresses at a time. So each counts for some seconds. Else the founders of a cell would have others
//     before them in each round, and write one list after the other.
//   - A name service may take half a minute, because the first of its servers is down. So a question goes on when nobody waits for it any
//     longer, and its answer serves whoever looks next.

// toldFor is for how long a node that looks for its cell goes by an address after the last answer that had it.
const toldFor = IntervalMax

// resolver knows what the names in Join stand for.
type resolver struct {
	names   []string
	memory  time.Duration // for so long addresses are kept after the last answer that had them; at least toldFor
	life    *life.Group
	resolve func(ctx context.Context, addr string) ([]string, error)

	mu struct {
		sync.Mutex
		asks     chan struct{}        // closed when the question under way is answered; nil = there is none
		answered time.Time            // when the last one was; zero = none was
		unknown  map[string]error     // names for which it had no address, and why
		failed   time.Time            // when there was one last
		told     map[string]time.Time // when an answer had an address last
	}
}

// look asks anew, and waits for the answer, but not longer than most.
func (g *resolver) look(most time.Duration) {
	g.mu.Lock()
	asks := g.mu.asks
	if asks == nil {
		asks = make(chan struct{})
		if !g.life.TryGo(g.ask) {
			g.mu.Unlock()
			return
		}
		g.mu.asks = asks
	}
	g.mu.Unlock()
	t := time.NewTimer(most)
	defer t.Stop()
	select {
	case <-asks:
	case <-t.C:
	case <-g.life.Life().Done():
	}
}

// ask looks all names up, beside each other.
func (g *resolver) ask() {
	type answer struct {
		name  string
		addrs []string
		err   error
	}
	answers := make(chan answer)
	for _, name := range g.names {
		go func() {
			addrs, err := g.resolve(g.life.Life(), name)
			if err == nil && len(addrs) == 0 {
				err = fmt.Errorf("the name service has no address for %s", name)
			}
			answers <- answer{name, addrs, err}
		}()
	}
	var there []string
	unknown := make(map[string]error)
	for range g.names {
		a := <-answers
		if a.err != nil {
			unknown[a.name] = a.err
		}
		there = append(there, a.addrs...)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if g.mu.answered, g.mu.unknown = now, unknown; len(unknown) > 0 {
		g.mu.failed = now
	}
	if g.mu.told == nil {
		g.mu.told = make(map[string]time.Time)
	}
	maps.DeleteFunc(g.mu.told, func(_ string, at time.Time) bool { return now.Sub(at) > g.memory })
	for _, addr := range there {
		g.mu.told[addr] = now
	}
	close(g.mu.asks)
	g.mu.asks = nil
}

// known gives the addresses that count now, and the names for which there are none.
func (g *resolver) known() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.answered.IsZero() {
		return g.names
	}
	list := slices.Collect(maps.Keys(g.mu.unknown))
	for addr, at := range g.mu.told {
		if g.mu.answered.Sub(at) <= toldFor {
			list = append(list, addr)
		}
	}
	slices.Sort(list)
	return list
}

// lately gives all addresses that were named within memory. It reports false if a name lacked its answer in that time: then others may
// have been named as well.
func (g *resolver) lately() (addrs []string, all bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Sorted(maps.Keys(g.mu.told)), time.Since(g.mu.failed) > g.memory
}

// lacks tells why nobody can be asked at addr: it is a name for which the name service has no answer.
func (g *resolver) lacks(addr string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.answered.IsZero() && slices.Contains(g.names, addr) {
		return fmt.Errorf("the name service has not answered yet for %s", addr)
	}
	return g.mu.unknown[addr]
}
