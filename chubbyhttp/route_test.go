package chubbyhttp

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// route is the way of a request through a pipedSite.
type route struct {
	host     string // "leader" or "standby"
	versions string // one of allVersions
}

var (
	directHTTP1 = route{"leader", "1/1"}
	allRoutes   = []route{
		directHTTP1, {"leader", "2/2"},
		{"standby", "1/1"}, {"standby", "1/2"}, {"standby", "2/1"}, {"standby", "2/2"},
	}
)

func (r route) String() string { return r.host + " " + r.versions }

func (r route) reachesLeaderByHTTP1() bool { return strings.HasSuffix(r.versions, "1") }

// routedSite is a pipedSite whose client takes one route.
type routedSite struct {
	*pipedSite
	route
}

// run starts the site in a subtest with virtual time, and calls f.
func (r route) run(t *testing.T, name string, s site, f func(*testing.T, routedSite)) {
	t.Run(r.String()+" "+name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { f(t, r.start(t, s)) })
	})
}

func (r route) start(t *testing.T, s site) routedSite {
	t.Cleanup(func() { time.Sleep(10 * time.Second) }) // virtual time must outlast all sleeping goroutines
	p := s.startPiped(t, openNode(t).Client, r.versions)
	p.copiesLikeTCP = true
	// With a small window, a client that stops reading soon blocks the handler's writes.
	window := &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}
	p.client.HTTP2, p.standby.Transport.HTTP2 = window, window
	return routedSite{p, r}
}

// handOver stops the leader, and lets the standby lead once all handlers have returned.
func (s routedSite) handOver(t *testing.T) {
	t.Helper()
	s.leader.stop()
	select {
	case <-s.leader.left:
		s.leader.leadership.Resign(t.Context())
		s.standby.lead(t, "standby:80")
	case <-time.After(40 * time.Second):
		t.Error("the leadership has not moved")
	}
}

// reply is what a client has received. Without a status, body is the error.
type reply struct {
	status int
	body   string
	whole  bool
}

func (s routedSite) fetch(method, path, body string) reply {
	resp, err := s.send(method, s.host+path, strings.NewReader(body))
	if err != nil {
		return reply{body: err.Error()}
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return reply{resp.StatusCode, string(text), err == nil}
}
