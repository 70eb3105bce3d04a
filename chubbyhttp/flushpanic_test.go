package chubbyhttp

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// panickingFlusher has a Flush like that of echo above a wrapper that cannot flush.
type panickingFlusher struct{ http.ResponseWriter }

func (panickingFlusher) Flush()                        { panic("no flusher below") }
func (w panickingFlusher) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func panicInFlush(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(panickingFlusher{w}, r) })
}

func hideFlush(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
	})
}

// unbufferedPart is more than a server buffers, so a part of it is sent without a flush.
var unbufferedPart = strings.Repeat("x", 10_000)

// A standby forwards whole responses if middleware cannot flush, and logs one line if Flush panics.
func TestStandbySurvivesPanicInFlush(t *testing.T) {
	next := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/length" { // ReverseProxy then flushes from a timer, where a panic ends the process
			w.Header().Set("Content-Length", "20000")
		}
		io.WriteString(w, unbufferedPart)
		time.Sleep(time.Second)
		io.WriteString(w, unbufferedPart)
	}
	for name, c := range map[string]struct {
		around func(http.Handler) http.Handler
		lines  int
	}{"Flush panics": {panicInFlush, 1}, "no Flush": {hideFlush, 0}} {
		route{"standby", "1/1"}.run(t, name, site{next: next, around: c.around}, func(t *testing.T, s routedSite) {
			var log bytes.Buffer
			s.standby.Logger = slog.New(slog.NewTextHandler(&log, nil))
			for _, path := range []string{"/length", "/chunks"} {
				if got := s.fetch("POST", path, ""); got != (reply{200, unbufferedPart + unbufferedPart, true}) {
					t.Errorf("%s: got status %d and %d bytes, whole: %t", path, got.status, len(got.body), got.whole)
				}
			}
			synctest.Wait()
			want := `level=WARN msg="middleware cannot flush a forwarded response" path=` + s.standby.path +
				` err="its Flush has panicked: no flusher below"`
			if got := log.String(); strings.Count(got, want) != c.lines || strings.Count(got, "\n") != c.lines {
				t.Errorf("the log has\n%swant %d of %s", got, c.lines, want)
			}
		})
	}
}

// A response that a handover cuts never looks whole, even if Flush panics and middleware recovers every panic.
func TestPanicInFlushHidesNoCut(t *testing.T) {
	around := func(h http.Handler) http.Handler { return ignorePanics(panicInFlush(h)) }
	for _, kind := range []string{"returns", "keeps writing"} {
		next := func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			_, err := io.WriteString(w, unbufferedPart)
			<-r.Context().Done()
			for kind == "keeps writing" && err == nil {
				time.Sleep(100 * time.Millisecond)
				_, err = io.WriteString(w, "more")
			}
		}
		for _, via := range allRoutes {
			if via.versions != "1/1" && !runsManyCases() {
				continue
			}
			via.run(t, kind, site{next: next, around: around}, func(t *testing.T, s routedSite) {
				replies := make(chan reply, 1)
				go func() { replies <- s.fetch("POST", "/", "order") }()
				time.Sleep(time.Second)
				s.handOver(t)
				if got := <-replies; got.status != http.StatusOK || got.whole {
					t.Errorf("got status %d and %.40q, whole: %t, want a cut 200", got.status, got.body, got.whole)
				}
			})
		}
	}
}
