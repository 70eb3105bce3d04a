package elections_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

// serveTenants runs a candidate in each of n elections, in a new session on node 0.
func (s *stage) serveTenants(n int, work func(context.Context) error, opts options) {
	session, err := s.Cell.Node(0).NewSession(s.Context(), chubby.SessionOptions{})
	s.Must(err)
	lead := func(ctx context.Context, _ *chubby.Leadership) error { return work(ctx) }
	for i := range n {
		s.Go(func(ctx context.Context) { _ = session.RunLeader(ctx, fmt.Sprint("/tenants/", i), nil, lead, opts...) })
	}
}

// A process logs every wait if it has a few elections, and only some if it has many.
func TestWaitsAreLoggedWithinBudget(t *testing.T) {
	run(t, "many elections", 1, withDir, func(s *stage) {
		s.serveTenants(50, healthy, nil)
		s.serveTenants(50, healthy, nil)
		time.Sleep(2 * time.Second)
		if n := len(s.log.with("waiting to lead")); n == 0 || n > 20 {
			s.Errorf("%d of 50 waits were logged, want 1 to 20", n)
		}
	})
	run(t, "a few elections that take turns", 1, withDir, func(s *stage) {
		s.serveTenants(4, failsAfter(6*time.Second), nil)
		s.serveTenants(4, failsAfter(6*time.Second), nil)
		time.Sleep(33 * time.Second)
		if n := len(s.log.with("waiting to lead")); n != 4*6 {
			s.Errorf("%d waits were logged, want 6 in each of 4 elections", n)
		}
	})
}

// The status page says "at least" if it cannot count the candidates of every election.
func TestStatusPageMarksIncompleteCountOfWaiters(t *testing.T) {
	for elections, want := range map[int]string{30: ", 60 waiting", 31: ", at least 61 waiting"} {
		run(t, fmt.Sprint(elections), 1, withDir, func(s *stage) {
			for i := range 3 {
				s.serveTenants(elections, healthy, ordered(-i))
				time.Sleep(6 * time.Second)
			}
			node := s.Cell.Node(0)
			pages := chubbyhttp.Handler("", node)
			s.wantText(fetch(pages, "/", ""), want)
			s.wantText(fetch(pages, "/", "text/html"), want)
			s.wantText(fetch(pages, "/?q=tenants/7", "text/html"), want)
			hidden := chubbyhttp.Pages{HideNames: true}.Handler("", node)
			s.wantText(fetch(hidden, "/", ""), "locks, at least")
			s.wantText(fetch(hidden, "/", "text/html"), "held, at least")
		})
	}
}
