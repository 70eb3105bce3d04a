package chubbyhttp

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// An application leader that serves HTTP can step down even while a client is stuck in an upload or
// a download.
func TestStalledClientDoesNotBlockLead(t *testing.T) {
	node := openNode(t)
	var cases sync.WaitGroup // the cases mostly wait, so they run concurrently
	defer cases.Wait()
	for i := range 1 << 5 {
		upload, http2, hidden, forwarded, lost := i&1 != 0, i&2 != 0, i&4 != 0, i&8 != 0, i&16 != 0
		if !slow.Enabled() && i%5 != 0 {
			continue
		}
		name := fmt.Sprintf("upload=%v,http2=%v,hidden=%v,forwarded=%v,lost=%v", upload, http2, hidden, forwarded, lost)
		cases.Go(func() {
			t.Run(name, func(t *testing.T) {
				runs, began := newSignal()
				s := site{tls: http2, next: func(w http.ResponseWriter, r *http.Request) {
					began()
					io.Copy(io.Discard, r.Body)
					for chunk := make([]byte, 256<<10); !upload; {
						http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Hour))
						if _, err := w.Write(chunk); err != nil {
							return
						}
					}
				}}
				if hidden {
					s.around = hideDeadlines
				}
				path := fmt.Sprint(orders, i)
				leader := s.start(t, node.Client, path)
				leader.Drain = time.Millisecond
				if lost {
					leader.Drain = time.Hour
				}
				leader.lead(t, leader.server.URL)
				at := leader
				if forwarded {
					at = s.start(t, node.Client, path)
				}
				r, _ := http.NewRequestWithContext(t.Context(), "POST", at.server.URL, nil)
				if upload {
					body, feed := io.Pipe()
					defer feed.Close()
					r.Body, r.ContentLength = body, -1
				}
				go at.newTransport(t, 2).RoundTrip(r) // the client never reads the response
				await(t, runs, "next")
				if lost {
					leader.leadership.Resign(t.Context())
				} else {
					leader.stop()
				}
				await(t, leader.left, "Lead to return")
			})
		})
	}
}

// An application leader that is sending a large HTTP/2 response can step down even if the client
// has stopped reading.
func TestFrozenHTTP2ClientDoesNotBlockLead(t *testing.T) {
	runs, began := newSignal()
	leader := site{tls: true, next: func(w http.ResponseWriter, _ *http.Request) {
		began()
		for chunk := make([]byte, 1<<20); ; {
			if _, err := w.Write(chunk); err != nil {
				return
			}
		}
	}}.start(t, openNode(t).Client, orders)
	leader.Drain = time.Millisecond
	leader.lead(t, leader.server.URL)
	client := leader.newTransport(t, 2)
	client.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 1 << 30}
	client.DialContext = func(_ context.Context, network, addr string) (net.Conn, error) {
		conn, err := net.Dial(network, addr)
		return freezingConn{conn, runs, t.Context().Done()}, err
	}
	r, _ := http.NewRequestWithContext(t.Context(), "GET", leader.server.URL, nil)
	go client.RoundTrip(r)
	await(t, runs, "next")
	leader.stop()
	await(t, leader.left, "Lead to return")
}

// freezingConn reads normally until freeze is closed. Read then blocks until thaw is closed, and
// fails.
type freezingConn struct {
	net.Conn
	freeze, thaw <-chan struct{}
}

func (c freezingConn) Read(p []byte) (int, error) {
	select {
	case <-c.freeze:
		<-c.thaw
		return 0, net.ErrClosed
	default:
		return c.Conn.Read(p)
	}
}

// When the application leader steps down, it disconnects an HTTP client whose upload is still
// unfinished after a configurable waiting period.
func TestInterruptedRequestBodyClosesConnection(t *testing.T) {
	node := openNode(t)
	for _, answersFirst := range []bool{false, true} {
		runs, began := newSignal()
		leader := site{next: func(w http.ResponseWriter, r *http.Request) {
			if answersFirst {
				http.NewResponseController(w).EnableFullDuplex()
				w.(http.Flusher).Flush()
			}
			began()
			io.Copy(io.Discard, r.Body)
		}}.start(t, node.Client, fmt.Sprint(orders, answersFirst))
		leader.Drain = time.Millisecond
		leader.lead(t, leader.server.URL)
		conn, answer := leader.send(t, "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
		await(t, runs, "next")
		leader.stop()
		// If the connection stayed open, the rest of the body would be read as the next request.
		conn.SetReadDeadline(time.Now().Add(30 * time.Second))
		if _, err := io.ReadAll(answer); err != nil {
			t.Errorf("answers first: %v: the connection is not closed: %v", answersFirst, err)
		}
	}
}

// With default settings, the next leader of a web application takes over within six seconds of a
// resignation, even if HTTP clients stall or keep streams open.
func TestStalledClientsDelayLeaderChangeOnlyBriefly(t *testing.T) {
	var newest, open atomic.Uint64
	// note checks that a former leader does no work after a newer leader has started.
	note := func(r *http.Request) {
		generation := Leadership(r.Context()).Sequencer().Generation
		if before := newest.Swap(generation); generation < before {
			t.Errorf("leader %d works after leader %d", generation, before)
		}
	}
	next := func(w http.ResponseWriter, r *http.Request) {
		note(r)
		if r.URL.Path == "/order" {
			echoBody(w, r)
			return
		}
		open.Add(1)
		defer open.Add(^uint64(0))
		switch r.URL.Path {
		case "/upload":
			io.Copy(io.Discard, r.Body)
		case "/download":
			for chunk := make([]byte, 64<<10); ; {
				if _, err := w.Write(chunk); err != nil {
					return
				}
			}
		case "/events":
			for http.NewResponseController(w).Flush() == nil {
				io.WriteString(w, "data: x\n\n")
				time.Sleep(100 * time.Millisecond)
			}
		case "/socket":
			serveSocket(w, func() { note(r) })
		}
	}
	inService(t, next, func(t *testing.T, s *service) {
		resign := s.elect(0)
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		var served atomic.Uint64
		for i := range s.handlers {
			clients.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
					code, text := s.ask(t.Context(), i, "POST", "/order", "x")
					if code != 200 || text != "x" {
						t.Errorf("an order at r%d: %d %s", i, code, text)
					}
					served.Add(1)
				}
			})
		}
		for round := 1; round <= 3; round++ {
			for i := range s.handlers {
				s.send(i, "POST /upload HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nthe beginning")
				s.send(i, "GET /download HTTP/1.1\r\nHost: x\r\n\r\n")
				go io.Copy(io.Discard, s.send(i, "GET /events HTTP/1.1\r\nHost: x\r\n\r\n"))
				socket := s.send(i, socketRequest)
				go io.Copy(io.Discard, socket)
				clients.Go(func() {
					for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
						io.WriteString(socket, "hello\n")
					}
				})
			}
			time.Sleep(time.Second)
			if n := open.Load(); n != 12 {
				t.Fatalf("%d long requests run, want 12", n)
			}
			began, before := time.Now(), newest.Load()
			go resign()
			resign = s.elect(round % 3)
			time.Sleep(time.Until(began.Add(6 * time.Second))) // the default Drain plus one second
			if newest.Load() == before || open.Load() != 0 || time.Since(began) > 6*time.Second {
				t.Errorf("after %v: leader %d serves, and %d long requests run", time.Since(began), newest.Load(), open.Load())
			}
		}
		if served.Load() < 100 {
			t.Errorf("only %d orders were served", served.Load())
		}
	})
}

const socketRequest = "GET /socket HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"

// serveSocket upgrades a connection and echoes its lines. It calls got for each line.
func serveSocket(w http.ResponseWriter, got func()) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer conn.Close()
	io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	for lines := bufio.NewScanner(buffered); lines.Scan(); {
		got()
		fmt.Fprintln(conn, lines.Text())
	}
}

// send writes text to a new connection to replica i.
func (s *service) send(i int, text string) net.Conn {
	s.t.Helper()
	conn, err := s.net.Host("client").Dial(s.t.Context(), s.addr(i))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.Close() })
	io.WriteString(conn, text)
	return conn
}

// A replica that is forwarding HTTP uploads or streams to an unreachable application leader aborts
// them as soon as a new application leader is elected.
func TestFollowerAbortsRequestsToUnreachableLeader(t *testing.T) {
	next := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/socket":
			serveSocket(w, func() {})
		case "/events":
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		default:
			echoBody(w, r)
		}
	}
	inService(t, next, func(t *testing.T, s *service) {
		s.elect(1)
		conns := map[string]net.Conn{
			"socket": s.send(0, socketRequest),
			"events": s.send(0, "GET /events HTTP/1.1\r\nHost: x\r\n\r\n"),
			"upload": s.send(0, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nthe beginning"),
		}
		time.Sleep(time.Second)
		s.net.Partition([]string{"client", "r0", "r2"}, []string{"r1"})
		s.cell.Partition([]int{0, 2}, []int{1})
		s.elect(2)
		deadline := time.Now().Add(2 * time.Second)
		for name, conn := range conns {
			conn.SetReadDeadline(deadline)
			text, err := io.ReadAll(conn)
			if err != nil || name == "upload" && !strings.HasPrefix(string(text), "HTTP/1.1 502") {
				t.Errorf("%s: %q, %v", name, text, err)
			}
		}
		s.net.Heal()
		s.cell.Heal()
	})
}

// HTTP middleware that routes requests to the application's leader responds with status 503,
// instead of hanging, when that leader is stuck while stepping down.
func TestWaitLimitAppliesDuringDrain(t *testing.T) {
	// A resigning leader serves no new requests, and waits for its running requests to finish. Here
	// one of those never finishes. Each new request waits for as long as the Wait setting of the
	// replica that received the request.
	var finish chan struct{}
	inService(t, func(http.ResponseWriter, *http.Request) { <-finish }, func(t *testing.T, s *service) {
		finish = make(chan struct{})
		defer close(finish)
		s.handlers[2].Wait = 3 * time.Second
		resign := s.elect(1)
		s.send(1, "GET / HTTP/1.1\r\nHost: x\r\n\r\n")
		time.Sleep(time.Second)
		go resign()
		synctest.Wait()
		for i, h := range s.handlers {
			for _, method := range []string{"GET", "POST"} {
				began := time.Now()
				code, text := s.ask(t.Context(), i, method, "/", "")
				if took := time.Since(began).Round(time.Second); code != 503 || took != h.waitTimeout() {
					t.Errorf("%s at r%d: %d %s after %v", method, i, code, text, took)
				}
			}
		}
	})
}
