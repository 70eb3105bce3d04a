package chubbyhttp

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/state/level"
)

// get sends a GET request with the given Accept header to a handler.
func get(h http.Handler, path, accept string) *httptest.ResponseRecorder {
	r := httptest.NewRequest("GET", path, nil)
	if accept != "" {
		r.Header.Set("Accept", accept)
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// Handler serves the status, health and metrics endpoints with the right content types, whether its
// URL prefix is written as "/chubby", "/chubby/" or "chubby", or is empty.
func TestHandlerServesEveryPathUnderPrefix(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		if err := cell.Node(0).WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, prefix := range []string{"/chubby", "/chubby/", "chubby", "", "/"} {
			h := Handler(prefix, cell.Node(0))
			at := ""
			if strings.Contains(prefix, "chubby") {
				at = "/chubby"
				if w := get(h, at, ""); w.Code != 301 || w.Header().Get("Location") != "/chubby/" {
					t.Errorf("%s: %d %v", at, w.Code, w.Header())
				}
			}
			for path, kind := range map[string]string{
				"/": "text/plain; charset=utf-8", "/livez": "text/plain; charset=utf-8", "/readyz": "text/plain; charset=utf-8",
				"/running": "text/plain; charset=utf-8",
				"/metrics": "text/plain; version=0.0.4; charset=utf-8", "/status.json": "application/json",
			} {
				w := get(h, at+path, "*/*")
				if w.Code != 200 || w.Header().Get("Content-Type") != kind || w.Body.Len() == 0 || w.Header().Get("Cache-Control") != "no-store" {
					t.Errorf("%s below %q: %d %v %q", path, prefix, w.Code, w.Header(), w.Body)
				}
			}
			for _, path := range []string{"/nothing", "/livez/", "/metrics/x"} {
				if w := get(h, at+path, ""); w.Code != 404 {
					t.Errorf("%s below %q: %d", path, prefix, w.Code)
				}
			}
		}
		r := httptest.NewRequest("POST", "/chubby/livez", nil)
		w := httptest.NewRecorder()
		Handler("/chubby", cell.Node(0)).ServeHTTP(w, r)
		if w.Code != http.StatusMethodNotAllowed {
			t.Errorf("POST: %d", w.Code)
		}
	})
}

// The liveness probe fails only for faults that a restart can fix.
func TestLivezFailsOnlyIfRestartHelps(t *testing.T) {
	for _, tt := range []struct {
		fault error
		code  int
	}{
		{nil, 200},
		{errors.New("write log: input/output error"), 503},
		{fmt.Errorf("node: %w", chubby.ErrRemoved), 200},
		{fmt.Errorf("%w: log.db", chubby.ErrCorrupt), 200},
		{chubby.ErrWrongCell, 200},
		{fmt.Errorf("entry 7: %w", level.ErrNewer), 200},
	} {
		w := httptest.NewRecorder()
		serveLivez(w, tt.fault)
		if w.Code != tt.code || tt.fault != nil && !strings.Contains(w.Body.String(), tt.fault.Error()) {
			t.Errorf("%v: %d %q, want %d", tt.fault, w.Code, w.Body, tt.code)
		}
	}
}

// A node that has lost quorum passes the /running probe, but fails /readyz until quorum returns.
func TestNodeWithoutQuorumRunsButIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		for _, n := range cell.Nodes() {
			if err := n.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		h := Handler("", cell.Node(0))
		want := func(when string, running, ready int, word string) {
			t.Helper()
			if w := get(h, "/running", ""); w.Code != running {
				t.Errorf("%s: /running %d %q, want %d", when, w.Code, w.Body, running)
			}
			if w := get(h, "/livez", ""); w.Code != 200 {
				t.Errorf("%s: /livez %d %q", when, w.Code, w.Body)
			}
			if w := get(h, "/readyz", ""); w.Code != ready || !strings.Contains(w.Body.String(), word) {
				t.Errorf("%s: /readyz %d %q, want %d and %q", when, w.Code, w.Body, ready, word)
			}
		}
		want("all run", 200, 200, "ok")
		cell.Crash(1)
		cell.Crash(2)
		time.Sleep(10 * time.Second)
		want("alone", 200, 503, "n1 cannot be reached")
		cell.Restart(1)
		cell.Restart(2)
		if err := cell.Node(0).WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		want("all are back", 200, 200, "ok")
		// A closed node fails /running too.
		cell.Stop(0)
		want("closed", 503, 503, "closed")
		cell.Restart(0)
	})
}

// A node that has been removed from its cell fails the HTTP readiness probe but passes the liveness
// probe, so Kubernetes does not restart the pod.
func TestStoppedMemberIsLiveButNotRunning(t *testing.T) {
	// A restart cannot undo the removal. /running is the readiness probe.
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		if err := cell.Leader().RemoveMember(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		<-cell.Node(2).Done()
		h := Handler("", cell.Node(2))
		if w := get(h, "/livez", ""); w.Code != 200 {
			t.Errorf("/livez %d %q", w.Code, w.Body)
		}
		if w := get(h, "/running", ""); w.Code != 503 || !strings.Contains(w.Body.String(), chubby.ErrRemoved.Error()) {
			t.Errorf("/running %d %q", w.Code, w.Body)
		}
	})
}

// Every node lists the cell's members in /status.json, but only the Raft leader adds when it last
// heard from each member and how many failures the cell can tolerate.
func TestStatusJSONReportsLeaderAndMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		leader := cell.Leader()
		time.Sleep(time.Second)
		follower := cell.Node((cell.Index(leader) + 1) % 3)
		read := func(n *chubby.Node) (s struct {
			ID, Leader string
			Tolerated  *int `json:"failures_tolerated"`
			Members    []struct {
				ID    string
				Heard *float64 `json:"last_contact_seconds"`
			}
			Settings map[string]string
		}) {
			t.Helper()
			if err := json.Unmarshal(get(Handler("", n), "/status.json", "").Body.Bytes(), &s); err != nil {
				t.Fatal(err)
			}
			return s
		}
		s := read(leader)
		if s.ID != leader.Status().ID || s.Leader != s.ID || s.Tolerated == nil || *s.Tolerated != 1 || len(s.Members) != 3 || s.Settings["Sync"] != "SyncAlways" {
			t.Errorf("the leader tells %+v", s)
		}
		for _, m := range s.Members {
			if (m.Heard == nil) != (m.ID == s.ID) || m.Heard != nil && *m.Heard > 1 {
				t.Errorf("the leader tells %+v", m)
			}
		}
		if s := read(follower); s.Tolerated != nil || len(s.Members) != 3 || s.Members[0].Heard != nil {
			t.Errorf("a follower tells %+v, which only the leader knows", s)
		}
	})
}
