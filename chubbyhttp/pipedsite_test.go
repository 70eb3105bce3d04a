package chubbyhttp

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// pipedSite is a site in virtual time. It has a leader, a standby, and a server named "bare" that
// runs the same handler and middleware without ToLeader.
//
// Its connections are pipes, because they have no latency. net/http holds mutexes while it reads and
// writes, and virtual time cannot advance while another goroutine waits for such a mutex.
type pipedSite struct {
	bare, leader, standby *pipedServer
	client                *http.Transport

	// wrapConn, if set, wraps the dialing end of each new connection to a host.
	wrapConn func(host string, conn net.Conn) net.Conn
	// copiesLikeTCP makes the serving end of each new connection a copyingConn.
	copiesLikeTCP bool
}

// allVersions are the pairs of HTTP versions: first the client's, then that between the replicas.
var allVersions = []string{"1/1", "1/2", "2/1", "2/2"}

var pipedElections atomic.Int64

// startPiped starts the site with its own election. versions is one of allVersions.
func (s site) startPiped(t *testing.T, client *chubby.Client, versions string) *pipedSite {
	t.Cleanup(func() { time.Sleep(time.Second) }) // a server pauses before it closes some connections
	p, path := new(pipedSite), fmt.Sprint("/leader", pipedElections.Add(1))
	start := func(h *LeaderHandler) *pipedServer {
		var handler http.Handler = s.next
		if h != nil {
			h.Transport, handler = p.newTransport(strings.HasSuffix(versions, "2")), h
			t.Cleanup(func() { h.Close() })
		}
		if s.around != nil {
			handler = s.around(handler)
		}
		server := startPipedServer(t, handler)
		server.LeaderHandler = h
		return server
	}
	p.bare, p.leader, p.standby = start(nil), start(ToLeader(client, path, s.next)), start(ToLeader(client, path, s.next))
	p.client = p.newTransport(strings.HasPrefix(versions, "2"))
	p.leader.lead(t, "leader:80")
	return p
}

func (p *pipedSite) newTransport(http2 bool) *http.Transport {
	conns := &http.Transport{DialContext: p.dial, DisableCompression: true, ExpectContinueTimeout: time.Minute}
	conns.Protocols = new(http.Protocols)
	conns.Protocols.SetHTTP1(!http2)
	conns.Protocols.SetUnencryptedHTTP2(http2)
	return conns
}

func (p *pipedSite) dial(_ context.Context, _, address string) (net.Conn, error) {
	host := strings.TrimSuffix(address, ":80")
	l := map[string]*pipedServer{"bare": p.bare, "leader": p.leader, "standby": p.standby}[host].listener
	near, far := net.Pipe()
	if p.copiesLikeTCP {
		far = copyingConn{far}
	}
	select {
	case l.conns <- far:
	case <-l.closed:
		return nil, &net.OpError{Op: "dial", Err: net.ErrClosed}
	}
	if p.wrapConn != nil {
		near = p.wrapConn(host, near)
	}
	return near, nil
}

// send sends a request to "bare", "leader" or "standby". header has names and values in turn.
func (p *pipedSite) send(method, hostAndPath string, body io.Reader, header ...string) (*http.Response, error) {
	r, err := http.NewRequest(method, "http://"+hostAndPath, body)
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	return p.client.RoundTrip(r)
}

// pipedServer is an HTTP/1 and HTTP/2 server of a pipedSite.
type pipedServer struct {
	process  // without an httptest.Server
	http     *http.Server
	listener *pipeListener
	open     atomic.Int64 // connections
}

func startPipedServer(t *testing.T, h http.Handler) *pipedServer {
	s := &pipedServer{listener: &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}}
	s.http = &http.Server{Handler: h, Protocols: new(http.Protocols), ErrorLog: log.New(io.Discard, "", 0)}
	s.http.Protocols.SetHTTP1(true)
	s.http.Protocols.SetUnencryptedHTTP2(true)
	s.http.ConnState = func(_ net.Conn, state http.ConnState) {
		s.open.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1}[state])
	}
	go s.http.Serve(s.listener)
	t.Cleanup(func() { s.http.Close() })
	return s
}

type pipeListener struct {
	conns     chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

func (l *pipeListener) Addr() net.Addr { return new(net.TCPAddr) }

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}

// copyingConn has ReadFrom, so that net/http copies a response as it does over TCP.
type copyingConn struct{ net.Conn }

func (c copyingConn) ReadFrom(r io.Reader) (int64, error) { return io.Copy(c.Conn, r) }

// droppedConn loses all data once dropped is set, like a connection that a firewall has forgotten.
// It does not learn that the other end has closed it either.
type droppedConn struct {
	net.Conn
	dropped *atomic.Bool
	closed  <-chan struct{} // by Close, or at the end of the test
	signal  func()
}

func newDroppedConn(t *testing.T, conn net.Conn, dropped *atomic.Bool) net.Conn {
	ctx, cancel := context.WithCancel(t.Context())
	return droppedConn{conn, dropped, ctx.Done(), cancel}
}

func (c droppedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.dropped.Load() {
		return n, err
	}
	io.Copy(io.Discard, c.Conn)
	<-c.closed
	return 0, net.ErrClosed
}

func (c droppedConn) Close() error {
	c.signal()
	return c.Conn.Close()
}

func (c droppedConn) Write(p []byte) (int, error) {
	if c.dropped.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// recoverPanics is middleware that recovers http.ErrAbortHandler too, as that of gin and gorilla does.
func recoverPanics(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				http.Error(w, "internal error", http.StatusInternalServerError)
			}
		}()
		h.ServeHTTP(w, r)
	})
}

// ignorePanics is middleware that recovers every panic, and adds nothing to the response.
func ignorePanics(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() { _ = recover() }()
		h.ServeHTTP(w, r)
	})
}

// holdStatus is middleware that holds the status back until the first write, as gin does.
func holdStatus(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		holder := &statusHolder{ResponseWriter: w}
		h.ServeHTTP(holder, r)
		holder.WriteHeaderNow()
	})
}

type statusHolder struct {
	http.ResponseWriter
	held int
}

func (w *statusHolder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *statusHolder) WriteHeader(code int) { w.held = code }

func (w *statusHolder) WriteHeaderNow() {
	if w.held != 0 {
		w.ResponseWriter.WriteHeader(w.held)
		w.held = 0
	}
}

func (w *statusHolder) Write(p []byte) (int, error) {
	w.WriteHeaderNow()
	return w.ResponseWriter.Write(p)
}

func (w *statusHolder) Flush() {
	w.WriteHeaderNow()
	w.ResponseWriter.(http.Flusher).Flush()
}

// bufferResponse is middleware that sends nothing before the handler has returned.
func bufferResponse(h http.Handler) http.Handler { return http.TimeoutHandler(h, time.Hour, "") }

// runsManyCases reports whether a test that samples its cases may take a larger sample.
func runsManyCases() bool { return slow.Enabled() && !testing.Short() }
