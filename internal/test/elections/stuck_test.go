package elections_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/internal/test/service"
)

// startStuck runs a leader whose function ignores its context until release is called.
func (s *stage) startStuck(c service.Runner, opts options) (cancel, release func()) {
	ctx, cancel := context.WithCancel(s.Context())
	released, release := context.WithCancel(s.Context())
	s.Go(func(context.Context) {
		_ = c.RunLeader(ctx, path, nil, func(ctx context.Context, _ *chubby.Leadership) error {
			<-released.Done()
			<-ctx.Done()
			return nil
		}, opts...)
	})
	time.Sleep(time.Second)
	return cancel, release
}

func (s *stage) wantCode(h http.Handler, target string, want int) {
	s.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
	if w.Code != want {
		s.Errorf("%s responds %d %q, want %d", target, w.Code, w.Body, want)
	}
}

// leadingCandidate returns the leader as Candidates lists it.
func (s *stage) leadingCandidate() chubby.Candidate {
	s.Helper()
	list, _, err := s.Cell.Node(0).Candidates(s.Context(), path)
	if err != nil || len(list) == 0 || !list[0].Leads {
		s.Fatalf("the candidates are %+v (%v), want a leader", list, err)
	}
	return list[0]
}

// Monitoring reports a replica as stuck if the function passed to RunLeader is still running
// long after its context was cancelled.
func TestStuckLeaderIsReportedUntilItReturns(t *testing.T) {
	run(t, "", 2, withDir, func(s *stage) {
		own, other := chubbyhttp.Handler("", s.Cell.Node(0)), chubbyhttp.Handler("", s.Cell.Node(1))
		_, release := s.startStuck(s.Cell.Node(0).Client, ordered(0))
		s.on(1, healthy, ordered(1, chubby.Preempt(time.Second)))
		time.Sleep(20 * time.Second)
		if c := s.leadingCandidate(); !c.SteppingDown || c.Stuck {
			s.Errorf("after 20 s the leader is %+v, want it to be stepping down and not stuck", c)
		}
		s.wantText(fetch(other, "/", ""), "HEALTHY")
		s.wantCode(own, "/livez?stuck=1m", http.StatusOK)

		time.Sleep(50 * time.Second)
		if c := s.leadingCandidate(); !c.Stuck {
			s.Errorf("after 70 s the leader is %+v, want it to be stuck", c)
		}
		s.wantText(fetch(other, "/", ""), "DEGRADED", "n0 is stuck as the leader of "+path, "restart the process of n0")
		s.wantText(fetch(other, "/", "text/html"), "DEGRADED", "chubby evict "+path, "its function has not returned")
		s.wantText(fetch(own, "/metrics", ""), "chubby_election_stopping_seconds"+labels)
		s.wantText(fetch(own, "/status.json", ""), `"stopping_leaders"`, `"stuck": true`)
		s.wantCode(own, "/livez?stuck=1m", http.StatusServiceUnavailable)
		s.wantCode(own, "/livez?stuck=2m", http.StatusOK)
		s.wantCode(own, "/livez", http.StatusOK)
		s.wantCode(other, "/livez?stuck=1m", http.StatusOK)

		release()
		time.Sleep(2 * time.Second)
		s.wantLeader("n1")
		s.wantText(fetch(own, "/", ""), "HEALTHY", "!stuck")
		s.wantText(fetch(own, "/metrics", ""), "!stopping_seconds")
		s.wantCode(own, "/livez?stuck=1m", http.StatusOK)
	})
}

// A node's status page can warn about a client outside the cell whose RunLeader callback keeps
// running long after its context was cancelled.
func TestStuckRemoteLeaderIsReported(t *testing.T) {
	// The warning about a remote client appears only if that client passed a Priority.
	run(t, "", 1, withDir, func(s *stage) {
		client := s.Cell.Dial()
		cancel, _ := s.startStuck(client, ordered(0))
		cancel()
		time.Sleep(40 * time.Second)
		s.wantText(fetch(chubbyhttp.Handler("", s.Cell.Node(0)), "/", ""), "DEGRADED", "stuck as the leader of "+path, "over 30s")
		s.wantText(fetch(chubbyhttp.Metrics(client), "/", ""), "chubby_election_stopping_seconds"+labels+"40")
	})
}

// The status page warns when a replica's RunLeader callback is still running after an operator has
// taken the leadership away by force.
func TestEvictedLeaderThatKeepsRunningIsReported(t *testing.T) {
	run(t, "", 2, withDir, func(s *stage) {
		s.startStuck(s.Cell.Node(0).Client, nil)
		s.on(1, healthy, nil)
		leader, err := s.Cell.Node(1).Leader(s.Context(), path)
		s.Must(err)
		s.Must(s.Cell.Node(1).EndSession(s.Context(), leader.Session))
		time.Sleep(40 * time.Second)
		s.wantLeader("n1")
		page := fetch(chubbyhttp.Handler("", s.Cell.Node(1)), "/", "text/html")
		// The page must not suggest chubby evict, which would remove the new leader.
		s.wantText(page, "DEGRADED", "n0 no longer leads "+path, "!evict")
	})
}

// Warnings on a node's HTTP status pages do not reveal the path passed to RunLeader if the operator
// has chosen to keep paths private.
func TestStuckLeaderWarningOmitsHiddenElectionPath(t *testing.T) {
	// The warning is about an application leader that keeps running after its context is cancelled.
	run(t, "", 1, withDir, func(s *stage) {
		node := s.Cell.Node(0)
		cancel, _ := s.startStuck(node.Client, ordered(0))
		cancel()
		time.Sleep(40 * time.Second)
		check := func(pages http.Handler) {
			s.Helper()
			for target, want := range map[string]string{
				"/": "is stuck", "/status.json": "stopping_leaders", "/metrics": "stopping_seconds", "/livez?stuck=30s": "stuck: ",
			} {
				for _, accept := range []string{"", "text/html"} {
					s.wantText(fetch(pages, target, accept), want, "!"+path)
				}
			}
		}
		check(chubbyhttp.Pages{HideNames: true}.Handler("", node))
		s.restrictReading()
		check(chubbyhttp.Handler("", node))
	})
}

// The HTTP liveness endpoint responds with 400 if the value of its "stuck" query parameter is not a
// positive duration.
func TestLivezRefusesInvalidStuckLimit(t *testing.T) {
	// The parameter "stuck" says how long a leader may keep running after its context is cancelled,
	// and must be a positive duration.
	run(t, "", 1, withDir, func(s *stage) {
		for _, limit := range []string{"", "60", "0s", "-1m"} {
			s.wantCode(chubbyhttp.Handler("", s.Cell.Node(0)), "/livez?stuck="+limit, http.StatusBadRequest)
		}
	})
}

// All replicas label their RunLeader metrics with the same hash of the lock's path, so that a
// dashboard can group the replicas.
func TestElectionMetricsSharePathHash(t *testing.T) {
	// The remote client shows the path next to the hash. The node hides the path.
	run(t, "", 1, withDir, func(s *stage) {
		node, client := s.Cell.Node(0), s.Cell.Dial()
		s.Campaign(client, "remote", healthy, nil)
		s.on(0, healthy, nil)
		hash := regexp.MustCompile(`path_hash="\w+"`).FindString(labels)
		s.wantText(fetch(chubbyhttp.Metrics(client), "/", ""), "chubby_election_leading"+labels)
		s.wantText(fetch(chubbyhttp.Pages{HideNames: true}.Handler("", node), "/metrics", ""), hash, "!"+path)
		s.restrictReading()
		s.wantText(fetch(chubbyhttp.Handler("", node), "/metrics", ""), hash, "!"+path)
	})
}
