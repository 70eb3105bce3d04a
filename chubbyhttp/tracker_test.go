package chubbyhttp

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/url"
	"testing"
	"testing/synctest"
	"time"
)

// net/http counts a connection as idle just before it delivers a response without a body. If the
// leader changes at that moment, the client still gets the response, and the connection closes later.
func TestEmptyResponseSurvivesChangeOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p *pipedSite
		trace := &httptrace.ClientTrace{PutIdleConn: func(error) {
			if err := p.leader.leadership.Resign(t.Context()); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second) // in virtual time, this lasts until the standby has seen the change
		}}
		p = site{
			next: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) },
			around: func(h http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					h.ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
				})
			},
		}.startPiped(t, openNode(t).Client, "1/1")
		wantPrefix(t, describeOutcome(p.send("POST", "standby", nil)), "204 whole")
		synctest.Wait()
		if n := p.leader.open.Load(); n != 0 {
			t.Errorf("the former leader still has %d connections", n)
		}
	})
}

// A request that has found the leader just before a change must not use the connections while they close.
func TestFormerLeaderCannotBeHeld(t *testing.T) {
	l := &knownLeader{url: &url.URL{Scheme: "http", Host: "leader"}}
	if !l.hold() {
		t.Fatal("the current leader cannot be held")
	}
	l.release() // by the tracker
	l.release() // by the last request
	if l.hold() {
		t.Error("a leader can be held after its connections were closed")
	}
	r := httptest.NewRequest("POST", "/", nil)
	if _, err := new(forwarding).sendToLeader(r, l); !errors.Is(err, errRetry) {
		t.Errorf("got %v, want an error that allows a retry at the next leader", err)
	}
}
