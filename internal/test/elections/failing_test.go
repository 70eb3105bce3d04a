package elections_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

const failedTerms = "chubby_election_failed_terms_total" + labels

var errDatabase = fmt.Errorf("%w: connect with password hunter2: timed out", chubby.ErrStepDown)

// returnsAfter returns a leader function that returns err after d. From the call after the given number
// on, it works.
func returnsAfter(d time.Duration, err error, times int32) leaderFunc {
	var calls atomic.Int32
	return func(ctx context.Context, l *chubby.Leadership) error {
		if calls.Add(1) > times {
			return progresses(ctx, l)
		}
		ctx, cancel := context.WithTimeoutCause(ctx, d, err)
		defer cancel()
		return progresses(ctx, l)
	}
}

// The status names an election whose leaders fail in turn, without their error, until a leader has
// lasted. Only a Watchdog makes it DEGRADED.
func TestFailingTermsAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		nodes  int
		term   time.Duration
		option chubby.LockOption
		state  string
	}{
		"each member once": {nodes: 3, term: 10 * time.Second, state: "HEALTHY"},
		"Watchdog":         {nodes: 2, term: 10 * time.Second, state: "DEGRADED", option: chubby.Watchdog(watchdog)},
		"slowly":           {nodes: 1, term: length(12*time.Minute, time.Minute), state: "HEALTHY"},
	} {
		run(t, name, c.nodes, withDir, func(s *stage) {
			fn := returnsAfter(c.term, errDatabase, 3)
			for _, n := range s.Cell.Nodes() {
				s.startCalls(n, fn, c.option)
			}
			pages := chubbyhttp.Handler("", s.Cell.Node(0))
			time.Sleep(c.term * 5 / 2)
			s.wantText(fetch(pages, "/", ""), "HEALTHY", "!keeps failing")
			time.Sleep(c.term)
			for _, accept := range []string{"", "text/html"} {
				s.wantText(fetch(pages, "/", accept), c.state, path+" keeps failing", "!hunter2")
			}
			s.wantText(fetch(pages, "/status.json", ""), `"failing_leaders"`, "!hunter2")
			time.Sleep(2*c.term + 10*time.Second)
			s.wantText(fetch(pages, "/", ""), "HEALTHY", "!keeps failing")
		})
	}
}

// A remote client counts a term as failed only if its function returns an error of its own accord.
func TestWhichTermsCountAsFailed(t *testing.T) {
	for name, c := range map[string]struct {
		fn   leaderFunc
		want string
	}{
		"wrapped ErrStepDown": {returnsAfter(time.Second, errDatabase, 2), "2\n"},
		"other error":         {returnsAfter(time.Second, errors.New("broken"), 1), "1\n"},
		"bare ErrStepDown":    {returnsAfter(time.Second, chubby.ErrStepDown, 2), "0\n"},
		"finished":            {func(context.Context, *chubby.Leadership) error { return nil }, "0\n"},
		"cancelled":           {func(ctx context.Context, _ *chubby.Leadership) error { <-ctx.Done(); return errDatabase }, "0\n"},
	} {
		run(t, name, 1, withDir, func(s *stage) {
			client := s.Cell.Dial()
			ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
			defer cancel()
			s.Log(client.RunLeader(ctx, path, nil, c.fn))
			s.wantText(fetch(chubbyhttp.Metrics(client), "/", ""), failedTerms+c.want)
		})
	}
}

// The reports of failing terms leave out a path that HideNames or an access control list hides.
func TestFailingTermsOmitHiddenElectionPath(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		node := s.Cell.Node(0)
		s.startCalls(node, returnsAfter(10*time.Second, errDatabase, 3))
		time.Sleep(31 * time.Second)
		check := func(pages chubbyhttp.Pages) {
			s.Helper()
			for target, want := range map[string]string{"/": "keeps failing", "/status.json": "failing_leaders", "/metrics": "failed_terms"} {
				for _, accept := range []string{"", "text/html"} {
					s.wantText(fetch(pages.Handler("", node), target, accept), want, "!"+path)
				}
			}
		}
		check(chubbyhttp.Pages{HideNames: true})
		s.restrictReading()
		check(chubbyhttp.Pages{})
	})
}
