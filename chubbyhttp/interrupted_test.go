package chubbyhttp

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var interruptedAll = flag.Bool("interrupted.all", false, "interrupt responses in all combinations, not only a sample")

// interruption is a request whose leader is going to stop or die.
type interruption struct {
	versions   string // one of allVersions, or "1.0/1" or "1.0/2"
	middleware string // a key of interruptionMiddleware
	framing    string // see writeRows
	method     string
}

// interruptionMiddleware lacks recovery behind a wrapper without Unwrap, which hides a cut.
var interruptionMiddleware = map[string]func(http.Handler) http.Handler{
	"none":        nil,
	"recovery":    recoverPanics,
	"held status": func(h http.Handler) http.Handler { return holdStatus(recoverPanics(h)) },
	"no Unwrap":   hideDeadlines,
	"buffer":      bufferResponse,
}

// forEachInterruption runs f in virtual time for a fixed sample of the combinations.
func forEachInterruption(t *testing.T, f func(*testing.T, interruption)) {
	n, stride := 0, 13 // an odd stride that 5 does not divide meets all values
	if *interruptedAll {
		stride = 1
	} else if runsManyCases() {
		stride = 3
	}
	for _, versions := range slices.Concat(allVersions, []string{"1.0/1", "1.0/2"}) {
		for _, middleware := range []string{"none", "recovery", "held status", "no Unwrap", "buffer"} {
			for _, framing := range []string{"length", "chunks", "unflushed", "trailer", "events"} {
				if strings.HasPrefix(versions, "1.0") && framing != "length" {
					continue // only a length shows a cut to such a client
				}
				if n++; n%stride != 0 {
					continue
				}
				c := interruption{versions, middleware, framing, []string{"GET", "POST"}[n%2]}
				if framing == "events" {
					c.method = "GET"
				}
				t.Run(fmt.Sprint(c), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { f(t, c) }) })
			}
		}
	}
}

const (
	allRows  = "row 1\nrow 2\n"
	rowSteps = 4 // the calls of proceed in writeRows
)

// writeRows responds with allRows. Like many handlers, it gives up without an error if proceed
// returns false.
func (c interruption) writeRows(w http.ResponseWriter, proceed func() bool) {
	switch c.framing {
	case "length":
		w.Header().Set("Content-Length", fmt.Sprint(len(allRows)))
	case "trailer":
		w.Header().Set("Trailer", "X-Rows")
	case "events":
		w.Header().Set("Content-Type", "text/event-stream")
	}
	steps := [rowSteps]func(){
		func() { w.WriteHeader(http.StatusOK) },
		func() { io.WriteString(w, allRows[:6]) },
		func() { io.WriteString(w, allRows[6:]) },
		func() { w.Header().Set("X-Rows", "2") },
	}
	for _, step := range steps {
		if !proceed() {
			return
		}
		step()
		if c.framing != "unflushed" {
			http.NewResponseController(w).Flush()
		}
	}
}

// start starts a site for the request. wrapHop wraps each connection to the leader.
func (c interruption) start(
	t *testing.T, node *chubby.Node, next http.HandlerFunc, wrapHop func(net.Conn) net.Conn,
) *pipedSite {
	p := site{next: next, around: interruptionMiddleware[c.middleware]}.startPiped(t, node.Client, c.versions)
	p.wrapConn = func(host string, conn net.Conn) net.Conn {
		if host == "leader" {
			return wrapHop(conn)
		}
		return conn
	}
	if strings.HasPrefix(c.versions, "1.0") {
		p.client.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := p.dial(ctx, network, address)
			return http10Conn{conn}, err
		}
	}
	return p
}

// http10Conn turns requests into HTTP/1.0.
type http10Conn struct{ net.Conn }

func (c http10Conn) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.Replace(p, []byte(" HTTP/1.1\r\n"), []byte(" HTTP/1.0\r\n"), 1))
}

// ask sends the request, and reports whether the whole response has arrived. It fails the test if
// only a part has arrived, with neither an error status nor a read error.
func (c interruption) ask(t *testing.T, p *pipedSite, host, event string) (whole bool) {
	t.Helper()
	resp, err := p.send(c.method, host, nil, "Accept", "text/event-stream")
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode >= 500 {
		return false
	}
	lacksTrailer := c.framing == "trailer" && resp.Trailer.Get("X-Rows") != "2"
	if resp.StatusCode != http.StatusOK || string(body) != allRows || lacksTrailer {
		t.Errorf("%s: the client of the %s got %d %q and the trailer %q", event, host, resp.StatusCode, body, resp.Trailer)
	}
	return true
}

// If the leader stops, loses its leadership or is cut off at any step of its handler, the client
// gets the whole response, an error status or a read error.
func TestStoppedLeaderLeavesNoResponseThatLooksWhole(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const stepTime = 100 * time.Millisecond
	forEachInterruption(t, func(t *testing.T, c interruption) {
		node := openNode(t)
		next := func(w http.ResponseWriter, r *http.Request) {
			c.writeRows(w, func() bool {
				select {
				case <-time.After(stepTime):
					return true
				case <-r.Context().Done():
					return false
				}
			})
		}
		for _, event := range []string{"stops", "loses its leadership", "is cut off"} {
			for step := range rowSteps + 1 {
				var cutOff atomic.Bool
				p := c.start(t, node, next, func(conn net.Conn) net.Conn { return newDroppedConn(t, conn, &cutOff) })
				p.leader.Drain = stepTime / 10
				var clients sync.WaitGroup
				for _, host := range []string{"leader", "standby"} {
					if host == "leader" && event == "is cut off" {
						continue // this client would wait forever, with or without ToLeader
					}
					clients.Go(func() {
						whole := c.ask(t, p, host, fmt.Sprint("the leader ", event, " after step ", step))
						if step == rowSteps && !whole {
							t.Errorf("the client of the %s has lost a response that was finished", host)
						}
					})
				}
				time.Sleep(time.Duration(step)*stepTime + stepTime/2)
				cutOff.Store(event == "is cut off")
				if event == "stops" {
					p.leader.stop()
					<-p.leader.left
				}
				p.leader.leadership.Resign(t.Context())
				p.standby.lead(t, "standby:80")
				clients.Wait()
			}
		}
	})
}

// If the leader's connection ends after any byte of a response, the client of a standby gets the
// whole response, an error status or a read error.
func TestDeadLeaderLeavesNoResponseThatLooksWhole(t *testing.T) {
	forEachInterruption(t, func(t *testing.T, c interruption) {
		var limit, left atomic.Int64
		next := func(w http.ResponseWriter, _ *http.Request) {
			synctest.Wait() // only the bytes of the response count
			left.Store(limit.Load())
			c.writeRows(w, func() bool { return true })
		}
		p := c.start(t, openNode(t), next, func(conn net.Conn) net.Conn { return dyingConn{conn, &left} })
		for ; limit.Load() < 1000; limit.Add(1) {
			left.Store(math.MaxInt64)
			if c.ask(t, p, "standby", fmt.Sprint("the leader dies after byte ", limit.Load())) {
				if limit.Load() < int64(len(allRows)) {
					t.Errorf("%d bytes cannot hold the response", limit.Load())
				}
				return
			}
			time.Sleep(time.Millisecond) // lets the handler end
		}
		t.Error("no response was whole")
	})
}

// dyingConn ends when left bytes have been read, as if the process at its other end had died. The
// next connection has no limit.
type dyingConn struct {
	net.Conn
	left *atomic.Int64
}

func (c dyingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if left := c.left.Add(-int64(n)); left < 0 {
		c.left.Store(math.MaxInt64)
		c.Conn.Close()
		return max(0, n+int(left)), nil
	}
	if err != nil {
		err = io.EOF
	}
	return n, err
}
