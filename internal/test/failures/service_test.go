package failures

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/test/service"
)

const (
	election       = service.Election
	scrapeInterval = 30 * time.Second
)

// monitored is a service of three replicas, with a supervisor that restarts them and a Prometheus
// that scrapes them.
type monitored struct {
	*service.Service
	disks  bool
	strays []*chubby.Node       // replicas that have bootstrapped a cell of their own
	dial   []chubby.DialOptions // how the chubby command reaches each cell

	hangs atomic.Bool   // a leader's function does not return when its context is cancelled
	fails chan struct{} // closing it makes every leader step down after 2 s

	withoutInodes atomic.Value // the ID of the node that cannot write snapshots

	recording
}

func startService(t *testing.T, disks bool, changes ...func(*chubby.Options)) *monitored {
	s := &monitored{disks: disks, fails: make(chan struct{})}
	s.Service = s.startCell(t, 3, func(o *chubby.Options) {
		o.ReleaseOnCrash = true
		if !disks {
			o.Expect = 3
		}
		s.injectSnapshotErrors(o)
		for _, change := range changes {
			change(o)
		}
	})
	time.Sleep(10 * time.Second) // a candidate counts as new, and comes last, for its first 5 s
	s.scrape()
	if report := s.status(); !report.OK() {
		t.Fatalf("before the failure, status says\n%s", report.Text())
	}
	return s
}

// startCell starts n replicas in a new cell.
func (s *monitored) startCell(t *testing.T, n int, change func(*chubby.Options)) *service.Service {
	started := service.New(t, n, change)
	started.Must(started.Cell.DialWith(func(o *chubby.DialOptions) { s.dial = append(s.dial, *o) }).Close())
	for i := range n {
		started.Start(i, s.work, withPriority)
	}
	return started
}

var withPriority = []chubby.LockOption{chubby.Priority(0)}

func (s *monitored) work(ctx context.Context) error {
	select {
	case <-s.fails:
		time.Sleep(2 * time.Second)
		return chubby.ErrStepDown
	case <-ctx.Done():
	}
	if s.hangs.Load() {
		<-s.Context().Done()
	}
	return nil
}

func (s *monitored) crashAll() {
	for i := range 3 {
		s.Kill(i, s.Cell.Crash)
	}
}

func (s *monitored) restart(i int) {
	s.Cell.Restart(i)
	s.Start(i, s.work, withPriority)
}

// update restarts the replicas gracefully, one by one. It picks the Raft leader whenever it can,
// which causes the most Raft elections.
func (s *monitored) update() {
	old := []int{0, 1, 2}
	for len(old) > 0 {
		at := max(slices.Index(old, s.Cell.Index(s.Cell.Leader())), 0)
		i := old[at]
		old = slices.Delete(old, at, at+1)
		s.Stop(i)
		s.pass(scrapeInterval)
		s.restart(i)
		s.AwaitReady(i)
		s.pass(scrapeInterval)
	}
}

// startSecondCell starts a fourth replica without cluster settings, which becomes a cell of its own.
func (s *monitored) startSecondCell() {
	s.strays = s.startCell(s.T, 1, func(*chubby.Options) {}).Cell.Nodes()
}

// leader returns the replica that leads the application's election.
func (s *monitored) leader() int {
	l, err := s.Cell.Leader().Leader(s.Context(), election)
	s.Must(err)
	return slices.Index([]string{"n0", "n1", "n2"}, l.Name)
}

func (s *monitored) raftFollower() int { return (s.Cell.Index(s.Cell.Leader()) + 1) % 3 }

// pass simulates the service for d. In each scrape interval the application writes a key, the
// supervisor restarts the replicas whose nodes have stopped, and Prometheus scrapes the running
// replicas.
func (s *monitored) pass(d time.Duration) {
	for range d / scrapeInterval {
		interval, cancel := context.WithTimeout(s.Context(), scrapeInterval)
		if nodes := s.Cell.Nodes(); len(nodes) > 0 {
			// Ignore the error, because most of the simulated failures make some writes fail.
			_, _ = nodes[0].Set(interval, "/orders/last", []byte(time.Now().String()))
		}
		<-interval.Done()
		cancel()
		for _, node := range s.Cell.Nodes() {
			if i := s.Cell.Index(node); node.Err() != nil {
				s.Kill(i, s.Cell.Stop)
				s.restart(i)
			}
		}
		s.scrape()
	}
}

func (s *monitored) scrape() {
	metrics := make(map[string][]chubby.Metric)
	for _, node := range s.Cell.Nodes() {
		metrics[fmt.Sprint("replica-", s.Cell.Index(node))] = node.Metrics()
	}
	for i, node := range s.strays {
		metrics[fmt.Sprint("replica-", 3+i)] = node.Metrics()
	}
	s.record(metrics)
}

// status queries the nodes over the network and evaluates their responses, as chubby status does.
func (s *monitored) status() health.Report {
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
	defer cancel()
	var responses []chubby.Probed
	for i, o := range s.dial {
		if i == 0 {
			o.Addrs = s.addrs()
		}
		more, err := chubby.Probe(ctx, o)
		s.Must(err)
		responses = append(responses, more...)
	}
	view := health.View{Now: time.Now()}
	for _, node := range s.Cell.Nodes() {
		if node.Status().Role == chubby.RoleLeader {
			overview, err := node.Overview(s.Context(), "")
			s.Must(err)
			view.Overview = &overview
		}
	}
	return health.Evaluate(responses, view)
}

// addrs returns the addresses that chubby status queries. Without disks they come from a DNS name,
// which lists only the running replicas.
func (s *monitored) addrs() (addrs []string) {
	for i := range 3 {
		if running := s.Cell.Nodes(); s.disks || slices.Contains(running, s.Cell.Node(i)) || len(running) == 0 {
			addrs = append(addrs, fmt.Sprintf("n%d:1", i))
		}
	}
	return addrs
}

// largest returns the largest value of a metric on the running replicas, or NaN if none reports it.
func (s *monitored) largest(name string) float64 {
	largest := math.NaN()
	for _, node := range append(s.Cell.Nodes(), s.strays...) {
		for _, m := range node.Metrics() {
			if m.Name == name && (math.IsNaN(largest) || m.Value > largest) {
				largest = m.Value
			}
		}
	}
	return largest
}

// bound is a condition on the value of a metric.
type bound struct {
	text  string
	holds func(float64) bool
}

var absent = bound{"no value", math.IsNaN}

func is(want float64) bound {
	return bound{fmt.Sprint(want), func(got float64) bool { return got == want }}
}

func above(limit float64) bound {
	return bound{fmt.Sprint("more than ", limit), func(got float64) bool { return got > limit }}
}
