package elections_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

// labels are the labels of the election's metrics. The hash must be the same in every release.
const labels = `{cell="test",path="/orders/leader",path_hash="56361fd163b5"} `

// fetch returns the body of h's response to a GET request.
func fetch(h http.Handler, target, accept string) string {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, target, nil)
	r.Header.Set("Accept", accept)
	h.ServeHTTP(w, r)
	return w.Body.String()
}

// wantText checks that text contains each of parts. A part that begins with "!" must be absent
// instead.
func (s *stage) wantText(text string, parts ...string) {
	s.Helper()
	for _, part := range parts {
		if part, lacks := strings.CutPrefix(part, "!"); strings.Contains(text, part) == lacks {
			s.Errorf("want %q in the text: %v\n%s", part, !lacks, text)
		}
	}
}

// The status page lists the leader and the next standbys with their priorities, and escapes their
// names.
func TestStatusPageListsCandidates(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		for i := range 13 {
			s.startNamed(fmt.Sprintf("<c%d>", i), healthy, ordered(i%2))
			time.Sleep(100 * time.Millisecond)
		}
		s.startNamed("plain", healthy, nil)
		s.begin()
		pages := chubbyhttp.Handler("", s.Cell.Node(0))
		s.wantText(fetch(pages, "/", "text/html"), "&lt;c0&gt; (priority 0)", "13 stand by", "!<c0>", "!no leader",
			"next: &lt;c11&gt; (priority 1), &lt;c9&gt; (priority 1), ", "&lt;c6&gt; (priority 0) and 3 more")
		s.wantText(fetch(pages, "/status.json", ""), `"waiting": 13`, `"priority": 1`)
	})
}

// The status page tells the operator when the application's leader has changed many times in the
// last ten minutes.
func TestStatusPageReportsFlappingElection(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		node := s.Cell.Node(0)
		pages := chubbyhttp.Handler("", node)
		stop := s.on(0, failsAfter(time.Second), nil)
		time.Sleep(10 * time.Second)
		s.wantText(fetch(pages, "/", ""), "!"+path)
		time.Sleep(40 * time.Second)
		stop()
		// With HideNames, the page and the metrics must leave out the election's path.
		for _, accept := range []string{"", "text/html"} {
			s.wantText(fetch(pages, "/", accept), "HEALTHY", path+" has had 13 leaders in the last 10 minutes")
			s.wantText(fetch(chubbyhttp.Pages{HideNames: true}.Handler("", node), "/", accept), "HEALTHY", "!"+path)
		}
		s.wantText(fetch(chubbyhttp.Pages{HideNames: true}.Handler("", node), "/metrics", ""), `path="hidden-`, "!"+path)
		s.wantText(fetch(pages, "/metrics", ""), "chubby_election_wins_total"+labels+"13")

		s.Must(errOf(node.SetACL(s.Context(), "/", chubby.ACLNames{Read: "ops", Write: "ops", ChangeACL: "ops"})))
		s.Must(errOf(node.Set(s.Context(), "/acl/ops", []byte("n0"))))
		time.Sleep(2 * time.Second)
		for _, page := range []string{"/", "/status.json", "/metrics"} {
			s.wantText(fetch(pages, page, ""), "!"+path)
		}
	})
}

// When a shared lock (RLock) on an election's path blocks all candidates, the status page reports
// that the election has no leader and explains why.
func TestStatusPageReportsElectionWithoutLeader(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		node := s.Cell.Node(0)
		reader, err := node.RLock(s.Context(), path)
		s.Must(err)
		s.startNamed("a", healthy, ordered(0))
		s.startNamed("b", healthy, nil)
		time.Sleep(2 * time.Second)
		pages := chubbyhttp.Handler("", node)
		s.wantText(fetch(pages, "/", "text/html"), "HEALTHY", path+" has 2 candidates and no leader", "shared mode")
		s.Must(reader.Unlock(s.Context()))
		time.Sleep(2 * time.Second)
		s.wantText(fetch(pages, "/", ""), "!no leader")
	})
}

// A process that calls RunLeader without being a member of the cell still exports metrics that show
// whether the process is the application leader.
func TestRemoteCandidatesExportElectionMetrics(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		const leading, wins = "chubby_election_leading" + labels, "chubby_election_wins_total" + labels
		a, b := s.Cell.Dial(), s.Cell.Dial()
		stop := s.Campaign(a, "a", healthy, ordered(0))
		time.Sleep(time.Second)
		s.Campaign(b, "b", healthy, nil)
		time.Sleep(time.Second)
		s.wantText(fetch(chubbyhttp.Metrics(a), "/", ""), leading+"1", wins+"1")
		s.wantText(fetch(chubbyhttp.Metrics(b), "/", ""), leading+"0", wins+"0")
		stop()
		time.Sleep(time.Second)
		s.wantText(fetch(chubbyhttp.Metrics(a), "/", ""), "!"+leading, wins+"1") // a is no longer a candidate
		s.wantText(fetch(chubbyhttp.Metrics(b), "/", ""), leading+"1", wins+"1")

		// With more than 100 elections, a standby does not report that it is not leading. The leader's
		// series may have been left out, and the election would then appear to have no leader.
		s.Campaign(a, "a", healthy, nil)
		for i := range 150 {
			s.Must(errOf(a.Campaign(context.Background(), fmt.Sprint("/shards/", i), nil)))
		}
		time.Sleep(time.Minute) // elections beyond the first 100 are reported only after a minute
		if n := len(a.Metrics()); n != 200 {
			s.Errorf("%d metrics, want 100 of each name", n)
		}
		s.wantText(fetch(chubbyhttp.Metrics(a), "/", ""), "!"+leading)
	})
}
