package chubbyhttp

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

// replaceBody is middleware that wraps the body of the server's own request, as echo's BodyLimit does.
func replaceBody(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Body = struct{ io.ReadCloser }{r.Body}
		h.ServeHTTP(w, r)
	})
}

// A POST that a new leader refuses at first runs once when that leader serves, also if middleware replaces the body.
func TestRefusedPostRunsAsSoonAsLeaderServes(t *testing.T) {
	for _, via := range []route{{"standby", "1/1"}, {"standby", "1/2"}} {
		var runs, dials atomic.Int32
		counted := site{around: replaceBody, next: func(w http.ResponseWriter, r *http.Request) {
			runs.Add(1)
			echoBody(w, r)
		}}
		via.run(t, "POST", counted, func(t *testing.T, s routedSite) {
			s.wrapConn = func(host string, conn net.Conn) net.Conn {
				if host == "leader" {
					dials.Add(1)
				}
				return conn
			}
			s.leader.leadership.Resign(t.Context())
			<-s.leader.left
			l, err := s.leader.client.Campaign(t.Context(), s.leader.path, []byte("leader:80"))
			if err != nil {
				t.Fatal(err)
			}
			const loading = 3 * time.Second // the new leader loads its state
			time.AfterFunc(loading, func() { s.leader.Lead(t.Context(), l) })
			began := time.Now()
			got := s.fetch("POST", "/", "order")
			if took := time.Since(began); got != (reply{200, "order", true}) || runs.Load() != 1 || took > 2*loading {
				t.Errorf("got %+v after %v and %d runs", got, took, runs.Load())
			}
			if !via.reachesLeaderByHTTP1() && dials.Load() != 1 {
				t.Errorf("the standby has opened %d HTTP/2 connections, want 1", dials.Load())
			}
		})
	}
}

// A refusal closes the connection only after Expect, and pauses first if a proxy may be sending a large
// body, because a reset would make that proxy report 502.
func TestRefusalClosesConnectionOfHeldBody(t *testing.T) {
	const expect = "Expect: 100-continue\r\n"
	for name, c := range map[string]struct {
		headers        string
		closes, pauses bool
	}{
		"not held": {"Content-Length: 4", false, false},
		"small":    {expect + "Content-Length: 4", true, false},
		"large":    {expect + "Content-Length: 4000000", true, true},
	} {
		directHTTP1.run(t, name, site{next: echoBody, around: replaceBody}, func(t *testing.T, s routedSite) {
			conn, err := s.dial(t.Context(), "tcp", "standby:80")
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(time.Minute))
			fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: shop\r\n%s: 1/0/wait\r\n%s\r\n\r\nbody", markHeader, c.headers)
			received := bufio.NewReader(conn)
			wantPrefix(t, summarize(http.ReadResponse(received, nil)), "421")
			refused := time.Now()
			_, err = received.ReadByte()
			if closes, took := err == io.EOF, time.Since(refused); closes != c.closes || closes && (took > 0) != c.pauses {
				t.Errorf("the next read returns %v after %v, want closes %t and pauses %t", err, took, c.closes, c.pauses)
			}
		})
	}
}
