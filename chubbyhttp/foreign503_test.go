package chubbyhttp

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// A client gets 503 for a forwarded POST only if next has not run, or has chosen that status itself.
func TestForeign503AfterExecutionBecomes502(t *testing.T) {
	page := strings.Repeat("maintenance", 1000)
	unavailable := func(w http.ResponseWriter) { http.Error(w, page, http.StatusServiceUnavailable) }
	for _, test := range []struct {
		name     string
		atLeader func(h http.Handler, w http.ResponseWriter, r *http.Request) // plays a proxy in front of the leader
		want     string
		wantRuns int32
	}{
		{"the proxy loses the response", func(h http.Handler, w http.ResponseWriter, r *http.Request) {
			h.ServeHTTP(httptest.NewRecorder(), r)
			unavailable(w)
		}, "502 ", 1},
		{"the proxy refuses the request", func(_ http.Handler, w http.ResponseWriter, _ *http.Request) {
			unavailable(w)
		}, "503 " + page, 0},
		{"next chooses the status", http.Handler.ServeHTTP, "503 " + page, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var runs atomic.Int32
				p := site{
					next: func(w http.ResponseWriter, r *http.Request) {
						io.ReadAll(r.Body)
						runs.Add(1)
						unavailable(w)
					},
					around: func(h http.Handler) http.Handler {
						return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
							if r.Header.Get(markHeader) == "" {
								h.ServeHTTP(w, r)
							} else {
								test.atLeader(h, w, r)
							}
						})
					},
				}.startPiped(t, openNode(t).Client, "1/1")
				resp, err := p.send(http.MethodPost, "standby/orders", strings.NewReader("order"))
				if got := summarize(resp, err); !strings.HasPrefix(got, test.want) || runs.Load() != test.wantRuns {
					t.Fatalf("got %.80q after %d runs, want %.20q after %d", got, runs.Load(), test.want, test.wantRuns)
				}
				if resp.Header.Get(ownHeader) != "" {
					t.Errorf("the client got the header %s", ownHeader)
				}
			})
		})
	}
}
