package chubbyhttp

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// cleanupTime is how long a handler works after its last write. It exceeds both grace periods together.
const cleanupTime = 700 * time.Millisecond

// The grace period counts from a handler's next write, and what a POST writes in it reaches the client.
func TestLateWritesReachTheClient(t *testing.T) {
	start := strings.Repeat(".", 600) // more than sniffBytes
	// relay copies from a backend that ends with rest, a pause after the leadership.
	relay := func(w http.ResponseWriter, r *http.Request, pause time.Duration, rest string) {
		source, backend := io.Pipe()
		defer source.Close()
		go func() {
			defer backend.Close()
			io.WriteString(backend, start)
			<-r.Context().Done()
			time.Sleep(pause)
			io.WriteString(backend, rest)
		}()
		io.Copy(w, source)
	}
	whole, cut := reply{200, start + "last", true}, reply{200, start + "last", false}
	postDuringHandover(t, "copy that ends late", whole, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", "604")
		relay(w, r, 400*time.Millisecond, "last")
	})
	postDuringHandover(t, "line after a cancelled copy", cut, func(w http.ResponseWriter, r *http.Request) {
		relay(w, r, time.Millisecond, "")
		time.Sleep(300 * time.Millisecond) // as for cmd.Wait
		io.WriteString(w, "last")
	})
	postDuringHandover(t, "line after a late flush", cut, func(w http.ResponseWriter, r *http.Request) {
		<-r.Context().Done()
		io.WriteString(w, start)
		w.(http.Flusher).Flush()
		io.WriteString(w, "last")
		time.Sleep(cleanupTime)
	})
}

// A late response to a POST survives a long cleanup, even if the handler has asked for CloseNotify.
func TestLateResponseSurvivesCleanup(t *testing.T) {
	for _, kind := range []string{"buffered", "flushed", "resigned", "overdue"} {
		want := reply{200, "done", kind != "overdue"}
		postDuringHandover(t, kind, want, func(w http.ResponseWriter, r *http.Request) {
			watchClose(w)
			if kind == "resigned" {
				Leadership(r.Context()).Resign(context.Background())
			} else {
				<-r.Context().Done()
			}
			if kind == "flushed" {
				w.Header().Set("Content-Length", "4")
			}
			for _, part := range []string{"do", "ne"} {
				io.WriteString(w, part)
				if kind == "flushed" || kind == "resigned" {
					w.(http.Flusher).Flush()
				}
			}
			time.Sleep(cleanupTime)
			if kind == "overdue" {
				io.WriteString(w, "more")
				time.Sleep(cleanupTime)
			}
		})
	}
}

// postDuringHandover sends a POST on each route, and stops the leader a second later.
func postDuringHandover(t *testing.T, name string, want reply, next http.HandlerFunc) {
	readAndServe := func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		next(w, r)
	}
	for _, via := range allRoutes {
		if via.versions != "1/1" && !runsManyCases() {
			continue
		}
		via.run(t, name, site{next: readAndServe}, func(t *testing.T, s routedSite) {
			replies := make(chan reply, 1)
			go func() { replies <- s.fetch("POST", "/", "order") }()
			time.Sleep(time.Second)
			s.handOver(t)
			if got := <-replies; got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		})
	}
}
