package chubbyhttp

import (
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

	"github.com/chubbygo/chubby/internal/test/slow"
)

var interruptedSeed = flag.Int("interrupted.seed", 0, "chooses the sample of the tests that stop a leader during a POST")

// newSample returns a function that is called once for each combination, and reports whether to run it.
// It chooses one in small combinations, or one in large if there is time for more. Both must be
// 1 or primes above 5, so that the sample meets every value of each dimension.
func newSample(small, large int) func() bool {
	n, stride := *interruptedSeed, small
	if *interruptedAll {
		stride = 1
	} else if runsManyCases() {
		stride = large
	}
	return func() bool {
		n++
		return n%stride == 0
	}
}

// execution is a POST whose leader is going to stop or die after the handler has begun.
type execution struct {
	interruption
	style string // what the handler does when its context ends
}

// forEachExecution runs f in virtual time for a sample of the combinations. It leaves out middleware
// that cannot flush, which hides the status, and HTTP/1.0, where a part would look whole.
func forEachExecution(t *testing.T, styles []string, f func(*testing.T, execution)) {
	inSample := newSample(19, 7)
	middlewares := []string{"none", "recovery", "held status", "no Unwrap"}
	for _, versions := range allVersions {
		for _, middleware := range middlewares {
			for _, framing := range []string{"length", "chunks", "unflushed", "unflushed length"} {
				for _, style := range styles {
					if !inSample() {
						continue
					}
					c := execution{interruption{versions, middleware, framing, http.MethodPost}, style}
					t.Run(fmt.Sprint(c), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { f(t, c) }) })
				}
			}
		}
	}
}

// serve writes allRows in three steps. It sets approved when it chooses the status 200 by itself.
func (c execution) serve(w http.ResponseWriter, approved *atomic.Bool, proceed func() bool) {
	for step := range 3 {
		if !proceed() {
			switch {
			case c.style == "router" && step == 0:
				c.setLength(w)
				w.WriteHeader(http.StatusOK) // as gin does for a handler that has written nothing
			case c.style == "cleans up":
				if step == 0 {
					http.Error(w, "cancelled", http.StatusInternalServerError)
				}
				time.Sleep(time.Second)
			}
			return
		}
		if step > 0 {
			io.WriteString(w, allRows[6*step-6:6*step])
		} else {
			c.setLength(w)
			approved.Store(true)
			w.WriteHeader(http.StatusOK)
		}
		if !strings.HasPrefix(c.framing, "unflushed") {
			http.NewResponseController(w).Flush()
		}
	}
}

func (c execution) setLength(w http.ResponseWriter) {
	if strings.HasSuffix(c.framing, "length") {
		w.Header().Set("Content-Length", fmt.Sprint(len(allRows)))
	}
}

// ask fails the test unless the client gets a status that does not invite it to send the request again.
// A client may read nothing but the status, so 200 must be the handler's own choice.
func (c execution) ask(t *testing.T, p *pipedSite, host, event string, approved *atomic.Bool) (whole bool) {
	resp, err := p.send(c.method, host+"/"+host, strings.NewReader("order"))
	verdict := ""
	if err == nil {
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		switch whole = err == nil && resp.StatusCode == http.StatusOK; {
		case slices.Contains([]int{408, 421, 425, 429, 503}, resp.StatusCode):
			verdict = "a status that invites a retry"
		case whole && string(body) != allRows:
			verdict = "a part that looks whole"
		case resp.StatusCode == http.StatusOK && !approved.Load():
			verdict = "a 200 that the handler has not chosen"
		}
	} else {
		verdict = "no status"
	}
	if verdict != "" {
		t.Errorf("%s: the client of the %s got %s", event, host, verdict)
	}
	return whole
}

// Once the handler has begun, the client gets a status that invites no retry, at whichever step the
// leader stops, because clients and proxies repeat a request whose connection ends without a status.
func TestStoppedLeaderInvitesNoRetry(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const stepTime = 400 * time.Millisecond
	forEachExecution(t, []string{"returns", "router", "cleans up", "goes on"}, func(t *testing.T, c execution) {
		node := openNode(t)
		for _, event := range []string{"stops", "loses its leadership", "is cut off"} {
			for step := range 3 {
				var cutOff atomic.Bool
				approved := map[string]*atomic.Bool{"/leader": {}, "/standby": {}}
				p := c.start(t, node, func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					done := r.Context().Done()
					if c.style == "goes on" {
						done = nil
					}
					c.serve(w, approved[r.URL.Path], func() bool {
						select {
						case <-time.After(stepTime):
							return true
						case <-done:
							return false
						}
					})
				}, func(conn net.Conn) net.Conn { return newDroppedConn(t, conn, &cutOff) })
				p.leader.Drain = stepTime / 10
				var clients sync.WaitGroup
				when := fmt.Sprint("the leader ", event, " after step ", step)
				for _, host := range []string{"leader", "standby"} {
					if host == "standby" || event != "is cut off" {
						clients.Go(func() { c.ask(t, p, host, when, approved["/"+host]) })
					}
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

// The client of a standby gets a status that invites no retry if the leader's connection ends after any byte.
func TestDeadLeaderInvitesNoRetry(t *testing.T) {
	forEachExecution(t, []string{"finishes"}, func(t *testing.T, c execution) {
		var limit, left atomic.Int64
		var approved atomic.Bool
		p := c.start(t, openNode(t), func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			synctest.Wait() // only the bytes of the response count
			left.Store(limit.Load())
			c.serve(w, &approved, func() bool { return true })
		}, func(conn net.Conn) net.Conn { return dyingConn{conn, &left} })
		for ; limit.Load() < 1000; limit.Add(1) {
			left.Store(math.MaxInt64)
			if c.ask(t, p, "standby", fmt.Sprint("the leader dies after byte ", limit.Load()), &approved) {
				return
			}
			time.Sleep(time.Millisecond) // lets the handler end
		}
		t.Error("no response was whole")
	})
}
