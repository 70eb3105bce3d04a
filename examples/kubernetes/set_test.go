package kubernetes

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var rounds = flag.Int("rounds", 0, "how many more things happen to the StatefulSet, by chance")

// A cell of real processes keeps its data, without manual help, through typical StatefulSet events
// such as a rolling update, new addresses and a lost volume.
//
// For a longer run with random events, use:
//
//	go test ./examples/kubernetes -run TestStatefulSetKeepsDataThroughFaults -rounds 50 -timeout 1h
func TestStatefulSetKeepsDataThroughFaults(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	s := newSet(t, 3)

	// Start only the first pod, as podManagementPolicy OrderedReady would. That pod cannot become
	// ready alone, and its readyz page must name the pods that it is waiting for.
	first := s.pods[0]
	first.start()
	first.await("/chubby/readyz", "the names of the others", func(status int, text string) bool {
		return status == http.StatusServiceUnavailable && strings.Contains(text, "chubby-1") && strings.Contains(text, "chubby-2")
	})
	if status, text, err := first.probe(t.Context(), "/chubby/livez"); err != nil || status != http.StatusOK {
		t.Errorf("a pod that waits is to be left alone, but livez says %d: %s (%v)", status, text, err)
	}
	first.stop(syscall.SIGTERM)

	s.parallel()
	s.write("founded")
	s.update()
	s.write("updated")
	s.move()
	s.write("moved")
	s.loseVolume(1)
	s.write("a volume lost")
	s.killAllBut(2)
	s.write("all but one killed")

	seed := rand.Uint64()
	if *rounds > 0 {
		t.Logf("seed %d", seed)
	}
	rnd := rand.New(rand.NewPCG(seed, 0))
	for i := range *rounds {
		pod := rnd.IntN(len(s.pods))
		switch rnd.IntN(4) {
		case 0:
			s.update()
		case 1:
			s.move()
		case 2:
			s.loseVolume(pod)
		case 3:
			s.killAllBut(pod)
		}
		s.write(fmt.Sprintf("round %d", i))
	}
}

func (s *set) parallel() {
	s.t.Helper()
	for _, p := range s.pods {
		p.start()
	}
	s.ready()
}

func (s *set) ready() {
	s.t.Helper()
	for _, p := range s.pods {
		p.ready()
	}
}

// update simulates a rolling update: it restarts the pods from last to first, and waits until each
// is ready.
func (s *set) update() {
	s.t.Helper()
	for i := len(s.pods) - 1; i >= 0; i-- {
		s.pods[i].stop(syscall.SIGTERM)
		s.pods[i].start()
		s.pods[i].ready()
	}
}

// move kills all pods, and restarts them at new addresses.
func (s *set) move() {
	s.t.Helper()
	for _, p := range s.pods {
		p.stop(syscall.SIGKILL)
	}
	s.parallel()
}

// loseVolume kills pod i, restarts it with an empty volume, and waits until the cell has three
// voters again.
func (s *set) loseVolume(i int) {
	s.t.Helper()
	p := s.pods[i]
	p.stop(syscall.SIGKILL)
	if err := os.RemoveAll(p.dir); err != nil {
		s.t.Fatal(err)
	}
	p.start()
	p.ready()
	ctx, cancel := context.WithTimeout(s.t.Context(), stepTimeout)
	defer cancel()
	c := s.dial(ctx)
	defer c.Close()
	for {
		members, err := c.Members(ctx)
		voters := 0
		for _, m := range members {
			if m.Voter {
				voters++
			}
		}
		if err == nil && voters == len(s.pods) && len(members) == voters {
			return
		}
		if ctx.Err() != nil {
			s.t.Fatalf("after %s lost its volume: %+v, %v", p.name, members, err)
		}
	}
}

// killAllBut kills every pod except left, and later restarts them. In between, the survivor has no
// quorum, but must still pass its liveness and readiness probes.
func (s *set) killAllBut(left int) {
	s.t.Helper()
	for i, p := range s.pods {
		if i != left {
			p.stop(syscall.SIGKILL)
		}
	}
	p := s.pods[left]
	p.await("/chubby/readyz", "that the majority is lost", func(status int, _ string) bool { return status == http.StatusServiceUnavailable })
	for _, probe := range []string{"livenessProbe", "readinessProbe"} {
		if status, text, err := p.probe(s.t.Context(), probed(s.t, probe)); err != nil || status != http.StatusOK {
			s.t.Errorf("%s is to be left alone, but the %s gets %d: %s (%v)", p.name, probe, status, text, err)
		}
	}
	for i, p := range s.pods {
		if i != left {
			p.start()
		}
	}
	s.ready()
}

// dial returns a remote client that reaches the pods through their simulated DNS names.
func (s *set) dial(ctx context.Context) *chubby.Client {
	s.t.Helper()
	o := chubby.DialOptions{Cell: "orders", Secret: []byte(strings.Repeat("s", 64))}
	for _, p := range s.pods {
		o.Addrs = append(o.Addrs, p.record.Addr().String())
	}
	c, err := chubby.Dial(ctx, o)
	if err != nil {
		s.t.Fatal(err)
	}
	return c
}

// write checks that the keys written so far still exist, and then writes one more key.
func (s *set) write(what string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), stepTimeout)
	defer cancel()
	c := s.dial(ctx)
	defer c.Close()
	list, err := c.List(ctx, "/")
	if err != nil {
		s.t.Fatal(err)
	}
	if len(list) != s.files {
		s.t.Fatalf("%s: %d files are left of %d", what, len(list), s.files)
	}
	if _, err := c.Create(ctx, fmt.Sprintf("/%03d", s.files), []byte(what), chubby.CreateOptions{}); err != nil {
		s.t.Fatalf("%s: %v", what, err)
	}
	s.files++
}
