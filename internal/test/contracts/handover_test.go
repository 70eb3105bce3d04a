package contracts

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// handover is what happens to the leader of a shop while calls are in progress.
type handover string

const (
	noHandover      handover = "none"
	plannedHandover handover = "planned"
	lostLeadership  handover = "lost"
)

const (
	handoverTime = 1070 * time.Millisecond // between two events, and between two parts of an upload
	shortCall    = 3 * time.Second         // ends within Drain
	longCall     = 12 * time.Second        // outlasts Drain
)

// testHandovers tries each handover with the framework behind ToLeader, and also around it.
func testHandovers(t *testing.T, f framework) {
	for place, f := range map[string]framework{"behind": {route: f.route}, "around": f} {
		for _, httpVersion := range []int{1, 2} {
			for _, h := range []handover{noHandover, plannedHandover, lostLeadership} {
				t.Run(fmt.Sprintf("%s/HTTP%d/%s", place, httpVersion, h), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { playHandover(t, startShop(t, f, httpVersion), h) })
				})
			}
		}
	}
}

// playHandover checks the calls that the handover interrupts, and those that arrive just after its start.
func playHandover(t *testing.T, s *shop, h handover) {
	var clients sync.WaitGroup
	defer clients.Wait()
	startCalls := func(kind string, takes time.Duration, servedBy shopReplica, mayFail bool) {
		for _, to := range []shopReplica{s.leader, s.standby} {
			for _, c := range []call{postOrder(takes), postUpload(takes), getCatalog(takes), getEvents(takes)} {
				// Event streams get no Drain.
				mayFail := mayFail || c.path == "/events" && h != noHandover && servedBy.name == s.leader.name
				c.name = fmt.Sprint(kind, " ", c.name, " at the ", to.name)
				c.direct = to.name == servedBy.name
				clients.Go(func() {
					checkResponse(t, s, c, to, mayFail)
					if got, want := s.listRuns(c.name), []string{servedBy.name}; !slices.Equal(got, want) {
						t.Errorf("%s: ran on %v, want %v", c.name, got, want)
					}
				})
			}
		}
	}
	startCalls("short", shortCall, s.leader, h == lostLeadership)
	startCalls("long", longCall, s.leader, h != noHandover)
	time.Sleep(handoverTime)
	switch h {
	case noHandover:
		return
	case plannedHandover:
		s.leader.stop()
	case lostLeadership:
		s.endLeaderSession(t)
	}
	time.Sleep(eventInterval)
	startCalls("later", shortCall, s.standby, false)
	clients.Wait()
	s.leader.stop()
	select {
	case <-s.leader.stopped:
	case <-time.After(longCall):
		t.Error("a handler keeps RunLeader of the former leader from returning")
	}
}

// checkResponse sends the call. Even a call that may fail must get a status that invites no retry,
// because clients would otherwise run a POST twice.
func checkResponse(t *testing.T, s *shop, c call, to shopReplica, mayFail bool) {
	status, body, err := s.send(c, to)
	switch {
	case status == http.StatusOK && err == nil:
		if strings.TrimSpace(body) != strings.TrimSpace(c.want) {
			t.Errorf("%s: %.80q looks whole with %d bytes, want %d", c.name, body, len(body), len(c.want))
		}
	case s.test.Err() != nil:
		t.Errorf("%s: the response does not end", c.name)
	case !mayFail:
		t.Errorf("%s: got %d %.80q and the error %v, want a success", c.name, status, body, err)
	case slices.Contains([]int{0, 408, 421, 425, 429, 503}, status):
		t.Errorf("%s: got %d and the error %v, which invites a retry", c.name, status, err)
	}
}
