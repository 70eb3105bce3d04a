package failures

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

const (
	election       = "/orders/leader"
	scrapeInterval = 30 * time.Second
)

// service simulates three replicas that elect a leader, a supervisor that restarts them, and a
// Prometheus that scrapes them.
type service struct {
	*testing.T
	disks    bool
	cell     *chubbytest.Cell
	replicas map[int]*replica     // the running replicas
	dial     []chubby.DialOptions // how the chubby command reaches each cell
	running  sync.WaitGroup

	hangs atomic.Bool   // a leader's function does not return when its context is cancelled
	fails chan struct{} // closing it makes every leader step down after 2 s

	recording
}

type replica struct {
	node   *chubby.Node
	cancel context.CancelFunc
	done   chan struct{}
}

func startService(t *testing.T, disks bool) *service {
	s := &service{T: t, disks: disks, replicas: make(map[int]*replica), fails: make(chan struct{})}
	s.cell = s.openCell(3, func(o *chubby.Options) {
		o.ReleaseOnCrash = true
		if !disks {
			o.Expect = 3
		}
	})
	t.Cleanup(s.running.Wait)
	for i := range 3 {
		s.run(i, s.cell.Node(i))
	}
	time.Sleep(10 * time.Second) // a candidate counts as new, and comes last, for its first 5 s
	s.scrape()
	if report := s.status(); !report.OK() {
		t.Fatalf("before the failure, status says\n%s", report.Text())
	}
	return s
}

func (s *service) openCell(nodes int, change func(*chubby.Options)) *chubbytest.Cell {
	// Heartbeats use most of the CPU in virtual time.
	cell := chubbytest.NewCell(s.T, nodes, change, func(o *chubby.Options) { o.HeartbeatTimeout = time.Second })
	cell.Leader()
	client := cell.DialWith(func(o *chubby.DialOptions) { s.dial = append(s.dial, *o) })
	if err := client.Close(); err != nil {
		s.Fatal(err)
	}
	return cell
}

// run starts the candidate of replica i.
func (s *service) run(i int, node *chubby.Node) {
	ctx, cancel := context.WithCancel(s.Context())
	r := &replica{node, cancel, make(chan struct{})}
	s.replicas[i] = r
	s.running.Go(func() {
		defer close(r.done)
		// Ignore the error, because RunLeader returns only when the replica stops.
		_ = node.RunLeader(ctx, election, nil, s.lead, chubby.Priority(0))
	})
}

func (s *service) lead(ctx context.Context, _ *chubby.Leadership) error {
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

func (s *service) failAll() { close(s.fails) }

// stop stops replica i with a method of the cell, such as Kill, and waits for its candidate to
// exit.
func (s *service) stop(i int, how func(int)) {
	how(i)
	s.replicas[i].cancel()
	<-s.replicas[i].done
	delete(s.replicas, i)
}

func (s *service) crashAll() {
	for i := range 3 {
		s.stop(i, s.cell.Crash)
	}
}

func (s *service) restart(i int) {
	s.cell.Restart(i)
	s.run(i, s.cell.Node(i))
}

// update restarts the replicas gracefully, one by one. It picks the Raft leader whenever it can,
// which causes the most Raft elections.
func (s *service) update() {
	old := []int{0, 1, 2}
	for len(old) > 0 {
		at := max(slices.Index(old, s.cell.Index(s.cell.Leader())), 0)
		i := old[at]
		old = slices.Delete(old, at, at+1)
		s.replicas[i].cancel()
		<-s.replicas[i].done
		s.stop(i, s.cell.Stop)
		s.pass(scrapeInterval)
		s.restart(i)
		if err := s.cell.Node(i).WaitReady(s.Context()); err != nil {
			s.Fatal(err)
		}
		s.pass(scrapeInterval)
	}
}

// startSecondCell starts a fourth replica without cluster settings, which becomes a cell of its own.
func (s *service) startSecondCell() { s.run(3, s.openCell(1, func(*chubby.Options) {}).Node(0)) }

// leader returns the replica that leads the application's election.
func (s *service) leader() int {
	l, err := s.cell.Leader().Leader(s.Context(), election)
	if err != nil {
		s.Fatal(err)
	}
	return slices.Index([]string{"n0", "n1", "n2"}, l.Name)
}

func (s *service) raftFollower() int { return (s.cell.Index(s.cell.Leader()) + 1) % 3 }

// pass simulates the service for d. In each scrape interval the application writes a key, the
// supervisor restarts the replicas whose nodes have stopped, and Prometheus scrapes the running
// replicas.
func (s *service) pass(d time.Duration) {
	for range d / scrapeInterval {
		interval, cancel := context.WithTimeout(s.Context(), scrapeInterval)
		for i := range 3 {
			if r := s.replicas[i]; r != nil {
				// Ignore the error, because most of the simulated failures make some writes fail.
				_, _ = r.node.Set(interval, "/orders/last", []byte(time.Now().String()))
				break
			}
		}
		<-interval.Done()
		cancel()
		for i := range 3 {
			if r := s.replicas[i]; r != nil && r.node.Err() != nil {
				s.stop(i, s.cell.Stop)
				s.restart(i)
			}
		}
		s.scrape()
	}
}

func (s *service) scrape() {
	metrics := make(map[string][]chubby.Metric)
	for i, r := range s.replicas {
		metrics[fmt.Sprint("replica-", i)] = r.node.Metrics()
	}
	s.record(metrics)
}

// status queries the nodes over the network and evaluates their responses, as chubby status does.
func (s *service) status() health.Report {
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
	defer cancel()
	var answers []chubby.Probed
	for i, o := range s.dial {
		if i == 0 {
			o.Addrs = s.addrs()
		}
		more, err := chubby.Probe(ctx, o)
		if err != nil {
			s.Fatal(err)
		}
		answers = append(answers, more...)
	}
	view := health.View{Now: time.Now()}
	for i := range 3 {
		if r := s.replicas[i]; r != nil && r.node.Status().Role == chubby.RoleLeader {
			overview, err := r.node.Overview(s.Context(), "")
			if err != nil {
				s.Fatal(err)
			}
			view.Overview = &overview
		}
	}
	return health.Evaluate(answers, view)
}

// addrs returns the addresses that chubby status queries. Without disks they come from a DNS name,
// which lists only the running replicas.
func (s *service) addrs() (addrs []string) {
	for i := range 3 {
		if s.disks || s.replicas[i] != nil || len(s.replicas) == 0 {
			addrs = append(addrs, fmt.Sprintf("n%d:1", i))
		}
	}
	return addrs
}

// largest returns the largest value of a metric on the running replicas, or NaN if none reports it.
func (s *service) largest(name string) float64 {
	largest := math.NaN()
	for _, r := range s.replicas {
		for _, m := range r.node.Metrics() {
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
