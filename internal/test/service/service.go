// Package service simulates a service whose replicas elect a leader, for tests in a synctest bubble.
// It fails the test if two candidates lead at the same time.
package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Election is the path at which the candidates campaign.
const Election = "/orders/leader"

// Service is a cell and the candidates of its election. A replica is a node with a candidate. Only
// the test's own goroutine may start and stop replicas.
type Service struct {
	*testing.T
	Cell  *chubbytest.Cell
	stops map[int]func() // stops the candidate of each running replica

	mu    sync.Mutex
	terms []Term
}

// Term is one period of leadership. To is zero while the candidate still leads.
type Term struct {
	Name     string
	From, To time.Time
}

// Work is what a candidate does while it leads.
type Work func(ctx context.Context) error

// Runner is a Client or a Session.
type Runner interface {
	RunLeader(context.Context, string, []byte, func(context.Context, *chubby.Leadership) error, ...chubby.LockOption) error
}

// New starts a cell without candidates, and waits for its Raft leader.
func New(t *testing.T, nodes int, change func(*chubby.Options)) *Service {
	// Heartbeats use most of the CPU in virtual time.
	cell := chubbytest.NewCell(t, min(nodes, 5), func(o *chubby.Options) { o.HeartbeatTimeout = time.Second }, change)
	cell.Leader()
	s := &Service{T: t, Cell: cell, stops: make(map[int]func())}
	for range nodes - 5 {
		s.AwaitReady(cell.Add())
	}
	return s
}

// Must fails the test immediately if err is not nil.
func (s *Service) Must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// AwaitReady fails the test unless node i is ready within a minute.
func (s *Service) AwaitReady(i int) {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	s.Must(s.Cell.Node(i).WaitReady(ctx))
}

// Go runs f in a goroutine. stop cancels f and waits for it, and so does the end of the test.
func (s *Service) Go(f func(ctx context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var wg sync.WaitGroup
	wg.Go(func() { f(ctx) })
	stop = func() { cancel(); wg.Wait() }
	s.Cleanup(stop)
	return stop
}

// Campaign runs a candidate that does w whenever it leads, until stop or the end of the test.
func (s *Service) Campaign(c Runner, name string, w Work, opts []chubby.LockOption) (stop func()) {
	return s.Go(func(ctx context.Context) {
		err := c.RunLeader(ctx, Election, []byte(name), func(ctx context.Context, _ *chubby.Leadership) error {
			defer s.BeginTerm(name)()
			return w(ctx)
		}, opts...)
		if ctx.Err() == nil && !errors.Is(err, chubby.ErrClosed) {
			s.Errorf("%s: RunLeader returned %v", name, err)
		}
	})
}

// Start makes the running node i a replica, whose candidate has the node's ID as its name.
func (s *Service) Start(i int, w Work, opts []chubby.LockOption) (stop func()) {
	s.stops[i] = s.Campaign(s.Cell.Node(i), fmt.Sprint("n", i), w, opts)
	return s.stops[i]
}

// Stop shuts replica i down as a rolling update does: first the candidate, and then the node.
func (s *Service) Stop(i int) {
	s.stops[i]()
	s.Kill(i, s.Cell.Stop)
}

// Kill stops the node of replica i with a method of the cell, such as Crash, and waits for its
// candidate to exit.
func (s *Service) Kill(i int, how func(int)) {
	s.endTerm(fmt.Sprint("n", i)) // a dead process does not lead, although its goroutine is still running
	how(i)
	s.stops[i]()
	delete(s.stops, i)
}

// Freeze stalls replica i for d. That ends its term, although it cannot notice until it resumes.
func (s *Service) Freeze(i int, d time.Duration) {
	s.endTerm(fmt.Sprint("n", i))
	s.Cell.Stall(i)
	time.Sleep(d)
	s.Cell.Resume(i)
}

// BeginTerm records that a candidate leads until it calls end.
func (s *Service) BeginTerm(name string) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := len(s.terms); i > 0 && s.terms[i-1].To.IsZero() {
		s.Errorf("%s leads beside %s", name, s.terms[i-1].Name)
	}
	s.terms = append(s.terms, Term{Name: name, From: time.Now()})
	return func() { s.endTerm(name) }
}

func (s *Service) endTerm(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.terms, func(t Term) bool { return t.Name == name && t.To.IsZero() }); i >= 0 {
		s.terms[i].To = time.Now()
	}
}

// Terms returns all terms so far, the oldest first.
func (s *Service) Terms() []Term {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.terms)
}

// Leader returns the name of the candidate that leads, or "" if none does.
func (s *Service) Leader() string {
	if terms := s.Terms(); len(terms) > 0 && terms[len(terms)-1].To.IsZero() {
		return terms[len(terms)-1].Name
	}
	return ""
}
