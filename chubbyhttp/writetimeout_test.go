package chubbyhttp

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// setWriteTimeout must run before the server's first request.
func (s *pipedServer) setWriteTimeout(d time.Duration) {
	synctest.Wait() // Serve has read its settings
	s.http.WriteTimeout = d
}

// A POST whose leader freezes gets its 502 whatever WriteTimeout is, because curl would otherwise repeat it.
func TestFrozenLeaderGives502AfterWriteTimeout(t *testing.T) {
	for _, c := range []struct{ writeTimeout, failover time.Duration }{
		{30 * time.Second, 15 * time.Second},
		{30 * time.Second, 2 * time.Minute},
		{0, 15 * time.Second},
	} {
		t.Run(fmt.Sprint(c.writeTimeout, ",", c.failover), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := site{next: func(_ http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					time.Sleep(c.failover)
					Leadership(r.Context()).StepDown(chubby.ErrStepDown)
					<-t.Context().Done()
				}}.startPiped(t, openNode(t).Client, "1/1")
				p.standby.setWriteTimeout(c.writeTimeout)
				wantPrefix(t, summarize(p.send("POST", "standby", strings.NewReader("order"))), "502 "+textUncertain)
			})
		})
	}
}

// A POST that has waited for a leader gets its response after WriteTimeout, because curl would otherwise
// repeat it. A GET, and a POST that has hardly waited, keep their timeout.
func TestWaitForLeaderLiftsWriteTimeout(t *testing.T) {
	const timeout = 10 * time.Second
	for _, c := range []struct {
		method     string
		wait, work time.Duration
		responds   bool
	}{
		{"POST", timeout + time.Second, 0, true},
		{"POST", timeout - time.Second, 2 * time.Second, true},
		{"POST", timeout/10 + time.Millisecond, timeout, true},
		{"POST", timeout / 20, timeout, false}, // leaves time for a retry if the standby is faster than Lead
		{"GET", timeout - time.Second, 2 * time.Second, false},
	} {
		for _, host := range []string{"leader", "standby"} {
			t.Run(fmt.Sprintf("%s at the %s waits %v and works %v", c.method, host, c.wait, c.work), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var runs atomic.Int32
					p := site{next: func(w http.ResponseWriter, _ *http.Request) {
						runs.Add(1)
						time.Sleep(c.work)
						io.WriteString(w, "done")
					}}.startPiped(t, openNode(t).Client, "1/1")
					p.leader.leadership.Resign(t.Context())
					map[string]*pipedServer{"leader": p.leader, "standby": p.standby}[host].setWriteTimeout(timeout)
					result := make(chan string)
					go func() { result <- summarize(p.send(c.method, host, nil)) }()
					time.Sleep(c.wait)
					p.leader.lead(t, "leader:80")
					if got := <-result; strings.HasPrefix(got, "200") != c.responds || runs.Load() != 1 {
						t.Errorf("got %q after %d runs; want one run, and a response: %v", got, runs.Load(), c.responds)
					}
				})
			})
		}
	}
}

// detachedWriter keeps a late handler's response from the client, as timeout middleware does.
type detachedWriter struct {
	http.ResponseWriter
	original http.ResponseWriter
}

func (w detachedWriter) Unwrap() http.ResponseWriter { return w.original }

// A request that fails after timeout middleware has responded and returned causes no panic.
func TestFailureAfterMiddlewareHasReturnedDoesNotPanic(t *testing.T) {
	withBothVersions(t, func(t *testing.T, version int) {
		late, panicked := httptest.NewRecorder(), make(chan any, 1)
		p := site{next: echoBody, around: func(h http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				detached := r.Clone(context.WithoutCancel(r.Context()))
				go func() {
					defer func() { panicked <- recover() }()
					h.ServeHTTP(detachedWriter{late, w}, detached)
				}()
				w.WriteHeader(http.StatusGatewayTimeout)
			})
		}}.startPiped(t, openNode(t).Client, fmt.Sprint(version, "/1"))
		p.leader.leadership.Resign(t.Context())
		p.standby.setWriteTimeout(time.Minute)
		wantPrefix(t, summarize(p.send("GET", "standby", nil)), "504")
		if got := <-panicked; got != nil || late.Code != http.StatusServiceUnavailable {
			t.Errorf("got the panic %v and the status %d, want only 503", got, late.Code)
		}
	})
}

// A request that comes from no http.Server, as in a program's unit test, gets its 503 too.
func TestFailureWithoutServerGives503(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := ToLeader(openNode(t).Client, orders, http.NotFoundHandler())
		defer h.Close()
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		wantPrefix(t, summarize(w.Result(), nil), "503")
	})
}
