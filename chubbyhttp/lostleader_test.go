package chubbyhttp

import (
	"context"
	"io"
	"math"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Whatever a client has sent so far, a standby ends its request when the leader is lost.
func TestLostLeaderLeavesNoRequestHanging(t *testing.T) {
	inSample := newSample(19, 7)
	for _, versions := range allVersions {
		for _, middleware := range []string{"none", "recovery", "no Unwrap"} {
			for _, upload := range []string{"none", "length", "stream", "flood", "upgrade"} {
				for _, phase := range []string{"before", "during"} {
					for _, event := range []string{"stops", "dies", "freezes", "breaks"} {
						if upload == "upgrade" && (versions[0] == '2' || middleware == "no Unwrap") {
							continue
						}
						// With HTTP/1, net/http may report a failure only when the client sends more.
						stalled := upload == "length" || upload == "stream"
						if stalled && event == "breaks" && versions != "2/2" ||
							versions == "1/1" && middleware == "no Unwrap" && phase == "before" && upload != "none" {
							continue
						}
						if !inSample() {
							continue
						}
						name := strings.Join([]string{strings.Replace(versions, "/", "-", 1), middleware, upload, phase, event}, ",")
						t.Run(name, func(t *testing.T) {
							synctest.Test(t, func(t *testing.T) {
								loseLeader(t, interruption{versions: versions, middleware: middleware}, upload, phase, event)
							})
						})
					}
				}
			}
		}
	}
}

// loseLeader sends a request to a standby, loses the leader before or during the response, and fails the
// test unless the request then ends.
func loseLeader(t *testing.T, c interruption, upload, phase, event string) {
	var cutOff atomic.Bool
	var runs, open atomic.Int32
	hops := make(chan net.Conn, 100)
	next := func(w http.ResponseWriter, r *http.Request) {
		controller := http.NewResponseController(w)
		switch {
		case runs.Add(1) > 1: // a repeated GET
			return
		case phase == "during" && upload == "upgrade":
			conn, _, _ := controller.Hijack()
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: chat\r\n\r\n")
			io.Copy(io.Discard, conn)
			return
		case phase == "during":
			w.Header().Set("Connection", map[int]string{1: "close"}[r.ProtoMajor]) // allows full duplex
			io.WriteString(w, "hello")
			controller.Flush()
		}
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
	p := site{next: next, around: func(h http.Handler) http.Handler {
		if wrap := interruptionMiddleware[c.middleware]; wrap != nil {
			h = wrap(h)
		}
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get(markHeader) == "" {
				open.Add(1)
				defer open.Add(-1)
			}
			h.ServeHTTP(w, r)
		})
	}}.startPiped(t, openNode(t).Client, c.versions)
	p.wrapConn = func(host string, conn net.Conn) net.Conn {
		if host != "leader" {
			return conn
		}
		hops <- conn
		return newDroppedConn(t, conn, &cutOff)
	}

	ctx, leave := context.WithCancel(t.Context())
	body, send := io.Pipe()
	defer func() { leave(); send.CloseWithError(context.Canceled); time.Sleep(2 * time.Second) }()
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://standby", body)
	switch upload {
	case "none":
		r.Body = nil
	case "length":
		r.ContentLength = 1 << 20
	case "upgrade":
		r.Method, r.Body, r.Header = http.MethodGet, nil, http.Header{"Connection": {"Upgrade"}, "Upgrade": {"chat"}}
	}
	go send.Write(make([]byte, 8<<10))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if resp, err := p.client.RoundTrip(r); err == nil {
			if resp.StatusCode == http.StatusSwitchingProtocols { // ctx ends the reads of any other response
				defer context.AfterFunc(ctx, func() { resp.Body.Close() })()
			}
			io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
		}
	}()
	time.Sleep(time.Second)
	if runs.Load() != 1 || open.Load() != 1 {
		t.Fatal("the request is not running")
	}
	switch event {
	case "stops":
		p.leader.stop()
		<-p.leader.left
	case "freezes":
		cutOff.Store(true)
	default:
		(<-hops).Close()
	}
	if upload == "flood" {
		go send.Write(make([]byte, 3<<20))
	}
	if event != "breaks" {
		p.leader.leadership.Resign(t.Context())
		p.standby.lead(t, "standby:80")
	}
	select {
	case <-ended:
		if time.Sleep(2 * time.Second); open.Load() != 0 {
			t.Error("the standby still serves the request")
		}
	case <-time.After(45 * time.Second):
		t.Error("the client still waits")
	}
}

// openUpload returns a body whose client sends one row, and then nothing for an hour.
func openUpload(t *testing.T) io.Reader {
	body, send := io.Pipe()
	go io.WriteString(send, "row 1")
	end := time.AfterFunc(time.Hour, func() { send.Close() })
	t.Cleanup(func() { end.Stop(); send.Close() })
	return body
}

// When the leader dies, a standby ends a bidirectional HTTP/2 stream whose client waits for a message,
// and can then shut down.
func TestDeadLeaderEndsBidirectionalStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(w http.ResponseWriter, r *http.Request) {
			w.(http.Flusher).Flush()
			io.Copy(io.Discard, r.Body)
		}}.startPiped(t, openNode(t).Client, "2/2")
		resp, err := p.send("POST", "standby", openUpload(t))
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		synctest.Wait()
		p.leader.http.Close()
		died := time.Now()
		if _, err := io.ReadAll(resp.Body); err == nil {
			t.Error("the cut stream looks whole")
		}
		p.standby.http.Shutdown(t.Context())
		if took := time.Since(died); took > time.Minute {
			t.Errorf("the stream and Shutdown took %v", took)
		}
	})
}

// An upload whose leader fails gets 502, and not a 400 or 408 for a read that the standby has
// interrupted itself, because some clients repeat a request after 408.
func TestInterruptedUploadDoesNotBlameClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(http.ResponseWriter, *http.Request) {
			time.Sleep(time.Second)
			panic(http.ErrAbortHandler)
		}}.startPiped(t, openNode(t).Client, "2/2")
		wantPrefix(t, summarize(p.send("POST", "standby", openUpload(t))), "502")
	})
}

// The whole refusal of a running upload arrives, although HTTP/2 closes the request's body as soon as
// it sees an error status.
func TestEarlyRefusalOfUploadArrivesWhole(t *testing.T) {
	for _, versions := range []string{"1/2", "2/2"} {
		t.Run(versions, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := site{next: func(w http.ResponseWriter, _ *http.Request) {
					time.Sleep(time.Second)
					w.WriteHeader(http.StatusForbidden)
					w.(http.Flusher).Flush()
					time.Sleep(time.Second)
					io.WriteString(w, "the reason")
				}}.startPiped(t, openNode(t).Client, versions)
				wantPrefix(t, summarize(p.send("POST", "standby", openUpload(t))), "403 the reason")
			})
		})
	}
}

// A standby allocates no copy of the 512 KiB buffer into which HTTP/2 reads a body of unknown length.
func TestSmallUploadAllocatesNoLargeBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: echoBody}.startPiped(t, openNode(t).Client, "2/2")
		// net/http pools that buffer, but the race detector and the garbage collector empty pools.
		// So only the cheapest request counts.
		least := uint64(math.MaxUint64)
		for i := 0; i < 200 && least >= 512<<10; i++ {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			wantPrefix(t, summarize(p.send("POST", "standby", io.MultiReader(strings.NewReader("order")))), "200 order")
			runtime.ReadMemStats(&after)
			least = min(least, after.TotalAlloc-before.TotalAlloc)
		}
		if least >= 512<<10 {
			t.Errorf("a request of 5 bytes allocates %d KiB", least>>10)
		}
	})
}

// A standby that gives up a download from a replaced leader closes that response once, and not during
// a read, because a custom RoundTripper may end a span or free a slot in Close.
func TestAbandonedDownloadIsClosedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(w http.ResponseWriter, r *http.Request) {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		}}.startPiped(t, openNode(t).Client, "1/1")
		var cutOff atomic.Bool
		p.wrapConn = func(host string, conn net.Conn) net.Conn {
			if host == "leader" {
				return newDroppedConn(t, conn, &cutOff)
			}
			return conn
		}
		counter := &closeCounter{RoundTripper: p.newTransport(false)}
		p.standby.RoundTripper = counter
		resp, err := p.send("GET", "standby", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		cutOff.Store(true)
		p.leader.leadership.Resign(t.Context())
		p.standby.lead(t, "standby:80")
		if _, err := io.ReadAll(resp.Body); err == nil {
			t.Error("the cut download looks whole")
		}
		synctest.Wait()
		if closes, inRead := counter.closes.Load(), counter.closesInRead.Load(); closes != 1 || inRead != 0 {
			t.Errorf("Close was called %d times, %d of them during a Read", closes, inRead)
		}
	})
}

// closeCounter is a RoundTripper that counts how often its responses are closed.
type closeCounter struct {
	http.RoundTripper
	reading, closes, closesInRead atomic.Int32
}

func (c *closeCounter) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := c.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = closeCountedBody{resp.Body, c}
	}
	return resp, err
}

type closeCountedBody struct {
	io.ReadCloser
	counter *closeCounter
}

func (b closeCountedBody) Read(p []byte) (int, error) {
	b.counter.reading.Add(1)
	defer b.counter.reading.Add(-1)
	return b.ReadCloser.Read(p)
}

func (b closeCountedBody) Close() error {
	b.counter.closes.Add(1)
	b.counter.closesInRead.Add(b.counter.reading.Load())
	return b.ReadCloser.Close()
}
