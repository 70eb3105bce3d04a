package chubbyhttp

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// startHandover starts the site, and stops its leader a second later. The term ends after Drain.
func (s site) startHandover(t *testing.T, versions string) *pipedSite {
	p := s.startPiped(t, openNode(t).Client, versions)
	time.AfterFunc(time.Second, p.leader.stop)
	return p
}

// wantInHandover sends a request to the leader and to a standby, each in a handover of its own. want
// is a prefix of what describeOutcome returns.
func (s site) wantInHandover(t *testing.T, versions, method, want string) {
	for _, host := range []string{"leader", "standby"} {
		t.Run(host, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				wantPrefix(t, describeOutcome(s.startHandover(t, versions).send(method, host, nil)), want)
			})
		})
	}
}

// describeOutcome returns the status, "whole" or "cut", and the part of the body that has arrived.
func describeOutcome(resp *http.Response, err error) string {
	if err != nil {
		return "no status: " + err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Sprintf("%d cut %s", resp.StatusCode, body)
	}
	return fmt.Sprintf("%d whole %s", resp.StatusCode, body)
}

// afterTerm returns a handler that reads the body, and calls respond when its context has ended.
func afterTerm(respond func(http.ResponseWriter)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
		respond(w)
	}
}

func writeCancelled(w http.ResponseWriter) {
	http.Error(w, "cancelled", http.StatusInternalServerError)
}

// If a handover cuts the response to a POST, the client gets the status before the connection ends.
func TestCutResponseKeepsItsStatus(t *testing.T) {
	site{next: func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", "100")
		io.WriteString(w, "accepted")
		<-r.Context().Done()
	}}.wantInHandover(t, "1/1", "POST", "200 cut accepted")
}

// A client still repeats a GET by itself if the leader's response breaks off before the standby has
// sent any of it.
func TestCutGetIsRepeatedByClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		p := site{next: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "4")
			io.WriteString(w, "do")
			if runs.Add(1) == 2 {
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler) // to the standby, this is a leader that dies
			}
			io.WriteString(w, "ne")
		}}.startPiped(t, openNode(t).Client, "1/1")
		for range 2 { // the first GET opens the connection
			wantPrefix(t, describeOutcome(p.send("GET", "standby", nil)), "200 whole done")
			synctest.Wait()
		}
	})
}

// A client that takes no bytes does not hold a standby whose leader's response has broken off.
func TestStalledClientDoesNotHoldCutResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "4")
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		}}.startPiped(t, openNode(t).Client, "1/1")
		p.sendText(t, "standby", "POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n")
		time.Sleep(time.Second)
		if p.standby.open.Load() != 0 {
			t.Error("the standby still holds the request")
		}
	})
}

// sendText writes text to a new connection, which has no buffer, and returns a reader of the response.
func (p *pipedSite) sendText(t *testing.T, host, text string) *bufio.Reader {
	conn, err := p.dial(t.Context(), "tcp", host)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	io.WriteString(conn, text)
	return bufio.NewReader(conn)
}

// A response that a handler writes after its term arrives whole, even if the handler then cleans up
// for longer than the grace period.
func TestLateResponseArrivesWhole(t *testing.T) {
	for _, cleanup := range []time.Duration{0, 3 * writeGracePeriod} {
		t.Run(fmt.Sprint("cleanup=", cleanup), func(t *testing.T) {
			site{next: afterTerm(func(w http.ResponseWriter) {
				io.WriteString(w, "row 1,")
				io.WriteString(w, "row 2")
				time.Sleep(cleanup)
			})}.wantInHandover(t, "1/1", "POST", "200 whole row 1,row 2")
		})
	}
}

// The writes of a handler that ignores the end of its term fail after the grace period, and its client
// gets the status.
func TestOverdueWriteFailsAndKeepsStatus(t *testing.T) {
	for _, versions := range []string{"1/1", "2/2"} {
		t.Run(versions, func(t *testing.T) {
			site{next: afterTerm(func(w http.ResponseWriter) {
				for range 10 {
					if _, err := io.WriteString(w, "row,"); err != nil {
						return
					}
					time.Sleep(100 * time.Millisecond)
				}
			})}.wantInHandover(t, versions, "POST", "200 cut row,row,row,")
		})
	}
}

// A handler that aborts after an overdue write leaves a cut response, even if middleware recovers its panic.
func TestAbortAfterOverdueWriteIsCutBehindRecovery(t *testing.T) {
	for _, versions := range []string{"1/1", "2/2"} {
		t.Run(versions, func(t *testing.T) {
			site{around: recoverPanics, next: afterTerm(func(w http.ResponseWriter) {
				io.WriteString(w, "row 1,")
				time.Sleep(2 * writeGracePeriod)
				if _, err := io.WriteString(w, "row 2"); err != nil {
					panic(http.ErrAbortHandler)
				}
			})}.wantInHandover(t, versions, "POST", "200 cut row 1,")
		})
	}
}

// The client gets the status even if the grace period ends in the middle of a write that only fills
// the server's buffer.
func TestWriteAtEndOfGracePeriodKeepsStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{
			around: wrapWriter(func(w http.ResponseWriter) http.ResponseWriter { return slowWriter{unwrapper{w}} }),
			next: afterTerm(func(w http.ResponseWriter) {
				writeCancelled(w)
				time.Sleep(time.Second)
			}),
		}.startHandover(t, "1/1")
		wantPrefix(t, describeOutcome(p.send("POST", "leader", nil)), "500")
	})
}

// wrapWriter returns middleware that only wraps the ResponseWriter.
func wrapWriter(wrap func(http.ResponseWriter) http.ResponseWriter) func(http.Handler) http.Handler {
	return func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(wrap(w), r) })
	}
}

type unwrapper struct{ http.ResponseWriter }

func (w unwrapper) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// slowWriter needs a little longer than the grace period for each write.
type slowWriter struct{ unwrapper }

func (w slowWriter) Write(p []byte) (int, error) {
	time.Sleep(writeGracePeriod + time.Millisecond)
	return w.ResponseWriter.Write(p)
}

// A client that takes no bytes delays the end of Lead by at most two grace periods after a late write.
func TestStalledClientDoesNotHoldLastFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var firstWrite time.Time
		p := site{next: afterTerm(func(w http.ResponseWriter) {
			firstWrite = time.Now()
			io.WriteString(w, "row 1,")
			time.Sleep(writeGracePeriod + time.Millisecond)
			io.WriteString(w, "row 2")
		})}.startHandover(t, "1/1")
		p.sendText(t, "leader", "POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n")
		await(t, p.leader.left, "Lead to return")
		if took, limit := time.Since(firstWrite), 2*writeGracePeriod+time.Millisecond; took > limit {
			t.Errorf("Lead returned %v after the first write, want at most %v", took, limit)
		}
	})
}

// An HTTP/1.0 client, such as nginx by default, does not get the first part of a late response alone,
// because that part would look whole.
func TestOverdueWriteSendsNoPartOverHTTP10(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: afterTerm(func(w http.ResponseWriter) {
			io.WriteString(w, "row 1,")
			time.Sleep(time.Second)
			io.WriteString(w, "row 2")
		})}.startHandover(t, "1/1")
		answer := p.sendText(t, "leader", "POST / HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
		wantPrefix(t, describeOutcome(http.ReadResponse(answer, nil)), "no status")
	})
}

// A handler that writes after its hijacked connection has ended gets errors, and no panic.
func TestLateWriteAfterHijackFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failures atomic.Int32
		p := site{next: func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			io.Copy(io.Discard, conn)
			for range 2 { // within the grace period, and after it
				if _, err := io.WriteString(w, "the connection has ended"); err != nil {
					failures.Add(1)
				}
				time.Sleep(time.Second)
			}
		}}.startHandover(t, "1/1")
		p.sendText(t, "leader", "POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n")
		await(t, p.leader.left, "Lead to return")
		if got := failures.Load(); got != 2 {
			t.Errorf("%d writes have failed, want 2", got)
		}
	})
}

// A request that a handover has cancelled keeps its error status behind middleware that buffers,
// where a flush would pass the middleware and send 200.
func TestLateErrorKeepsStatusBehindBufferingMiddleware(t *testing.T) {
	for want, respond := range map[string]func(http.ResponseWriter){
		"500 whole": writeCancelled,
		"502 whole": func(http.ResponseWriter) {},
	} {
		t.Run(want, func(t *testing.T) {
			site{around: holdResponse, next: afterTerm(respond)}.wantInHandover(t, "1/1", "POST", want)
		})
	}
}

// holdResponse is middleware that holds the whole response back, as for an ETag or a signature. Unlike
// bufferResponse, its ResponseWriter has an Unwrap method.
func holdResponse(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		held := &heldResponse{unwrapper: unwrapper{w}, status: http.StatusOK}
		h.ServeHTTP(held, r)
		w.WriteHeader(held.status)
		w.Write(held.body.Bytes())
	})
}

type heldResponse struct {
	unwrapper
	status int
	body   bytes.Buffer
}

func (w *heldResponse) WriteHeader(status int) { w.status = status }

func (w *heldResponse) Write(p []byte) (int, error) { return w.body.Write(p) }

// A page that a handler writes in parts after Resign keeps the type and length that net/http gives it.
func TestLateResponseKeepsAutomaticHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(w http.ResponseWriter, r *http.Request) {
			Leadership(r.Context()).Resign(context.Background())
			io.WriteString(w, "\n") // as a template does between two actions
			io.WriteString(w, "<html>stepped down</html>")
		}}.startPiped(t, openNode(t).Client, "1/1")
		resp, err := p.send("POST", "leader", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if kind := resp.Header.Get("Content-Type"); !strings.HasPrefix(kind, "text/html") || resp.ContentLength < 0 {
			t.Errorf("got the type %q and the length %d", kind, resp.ContentLength)
		}
	})
}

// If a handler gives up without writing, its client gets 502, even if a router such as gin then sets
// its default status.
func TestDefaultStatusAfterTermBecomes502(t *testing.T) {
	site{next: afterTerm(func(w http.ResponseWriter) {
		w.WriteHeader(http.StatusOK)
	})}.wantInHandover(t, "1/1", "POST", "502 whole")
}

// A success without a body stays a success in a handover, if anything tells it from a handler that has
// given up.
func TestEmptySuccessSurvivesHandover(t *testing.T) {
	for name, c := range map[string]struct {
		method, want string
		next         http.HandlerFunc
	}{
		"within Drain": {"POST", "200 whole", func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(4 * time.Second)
			w.WriteHeader(http.StatusOK)
		}},
		"after Resign": {"POST", "200 whole", func(w http.ResponseWriter, r *http.Request) {
			Leadership(r.Context()).Resign(context.Background())
			w.WriteHeader(http.StatusOK)
		}},
		"after Resign and a look at the context": {"POST", "200 whole", func(w http.ResponseWriter, r *http.Request) {
			Leadership(r.Context()).Resign(context.Background())
			w.WriteHeader(http.StatusOK)
			_ = r.Context().Err() // as logging middleware does
		}},
		"late 201":  {"POST", "201 whole", afterTerm(func(w http.ResponseWriter) { w.WriteHeader(http.StatusCreated) })},
		"late 204":  {"POST", "204 whole", afterTerm(func(w http.ResponseWriter) { w.WriteHeader(http.StatusNoContent) })},
		"late HEAD": {"HEAD", "200 whole", afterTerm(func(w http.ResponseWriter) { w.WriteHeader(http.StatusOK) })},
		"late empty message": {"POST", "200 whole", afterTerm(func(w http.ResponseWriter) {
			w.WriteHeader(http.StatusOK)
			w.Write(nil)
		})},
		"late length 0": {"POST", "200 whole", afterTerm(func(w http.ResponseWriter) {
			w.Header().Set("Content-Length", "0")
			w.WriteHeader(http.StatusOK)
		})},
	} {
		t.Run(name, func(t *testing.T) { site{next: c.next}.wantInHandover(t, "1/1", c.method, c.want) })
	}
}

// Middleware whose default status is not 200, such as NoRoute of gin, gets the 200 of a late response.
func TestLateSuccessReplacesDefaultStatusOfMiddleware(t *testing.T) {
	site{
		around: wrapWriter(func(w http.ResponseWriter) http.ResponseWriter {
			return &statusHolder{ResponseWriter: w, held: http.StatusNotFound}
		}),
		next: afterTerm(func(w http.ResponseWriter) {
			w.WriteHeader(http.StatusOK)
			io.WriteString(w, "done")
		}),
	}.wantInHandover(t, "1/1", "POST", "200 whole done")
}

// The client gets the status if the term ends while the handler copies from a slow source that ignores
// the context, such as the output of a command.
func TestCopyFromSlowSourceKeepsStatus(t *testing.T) {
	for _, size := range []int{1, 2 * sniffBytes} {
		t.Run(fmt.Sprint(size), func(t *testing.T) { wantCopyToKeepStatus(t, strings.Repeat("x", size)) })
	}
}

func wantCopyToKeepStatus(t *testing.T, text string) {
	site{next: func(w http.ResponseWriter, r *http.Request) {
		output, command := io.Pipe()
		go func() {
			defer command.Close()
			io.WriteString(command, text)
			<-r.Context().Done()
			time.Sleep(3 * writeGracePeriod)
		}()
		io.Copy(w, output)
	}}.wantInHandover(t, "1/1", "POST", "200 cut "+text)
}

// A copy that began during the term is cut, even if its source yields bytes only after the term.
func TestCopyThatBeganInTermIsCut(t *testing.T) {
	site{next: func(w http.ResponseWriter, r *http.Request) {
		output, query := io.Pipe()
		go func() {
			<-r.Context().Done()
			io.WriteString(query, "row 1,")
			query.CloseWithError(r.Context().Err())
		}()
		io.Copy(w, output)
	}}.wantInHandover(t, "1/1", "POST", "200 cut row 1,")
}

// As without ToLeader, the status of a POST is sent over TCP once a copy has read its first bytes.
func TestCopySendsStatusBeforeSourceEnds(t *testing.T) {
	output, command := io.Pipe()
	defer command.Close()
	p := site{next: func(w http.ResponseWriter, _ *http.Request) { io.Copy(w, output) }}.start(t, openNode(t).Client, orders)
	p.lead(t, p.server.URL)
	text := strings.Repeat("x", 2*sniffBytes)
	written, wrote := newSignal()
	go func() {
		defer wrote()
		io.WriteString(command, text)
	}()
	client := http.Client{Transport: p.newTransport(t, 1), Timeout: time.Minute}
	resp, err := client.Post(p.server.URL, "", nil)
	if err == nil {
		await(t, written, "the handler to read its source")
	}
	command.Close()
	wantPrefix(t, describeOutcome(resp, err), "200 whole "+text)
}

// A GET whose handler still writes after the grace period gets no status, so that its client repeats it.
func TestOverdueGetGetsNoStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: afterTerm(func(w http.ResponseWriter) {
			io.WriteString(w, "row 1,")
			time.Sleep(time.Second)
			io.WriteString(w, "row 2")
		})}.startHandover(t, "1/1")
		wantPrefix(t, describeOutcome(p.send("GET", "leader", nil)), "no status")
	})
}

// If a standby is elected while a request waits there, middleware can still read the body that next has left.
func TestBodyStaysReadableAfterStandbyServesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var body io.Reader
		p := site{
			next: func(_ http.ResponseWriter, r *http.Request) { body = r.Body },
			around: func(h http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					h.ServeHTTP(w, r)
					io.Copy(w, body)
				})
			},
		}.startPiped(t, openNode(t).Client, "2/2")
		p.leader.stop()
		<-p.leader.left
		p.leader.leadership.Resign(t.Context())
		outcome := make(chan string)
		go func() { outcome <- describeOutcome(p.send("POST", "standby", strings.NewReader("order"))) }()
		synctest.Wait()
		p.bare.http.Close()
		p.standby.lead(t, "bare:80") // a dead address, so that the standby cannot forward the request to itself
		wantPrefix(t, <-outcome, "200 whole order")
	})
}
