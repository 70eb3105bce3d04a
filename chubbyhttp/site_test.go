package chubbyhttp

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// site is a service whose replicas have real servers on loopback.
type site struct {
	next   http.HandlerFunc
	around func(http.Handler) http.Handler // optional middleware around the LeaderHandler
	tls    bool
}

// process is one replica of a site.
type process struct {
	*LeaderHandler
	server *httptest.Server

	// Set by lead.
	leadership *chubby.Leadership
	stop       context.CancelFunc // cancels the context passed to Lead
	left       chan struct{}      // closed when Lead has returned
}

func openNode(t *testing.T) *chubby.Node { return chubbytest.NewCell(t, 1).Leader() }

func (s site) start(t *testing.T, client *chubby.Client, path string) *process {
	p := &process{LeaderHandler: ToLeader(client, path, s.next)}
	p.Wait = time.Minute
	var h http.Handler = p.LeaderHandler
	if s.around != nil {
		h = s.around(h)
	}
	p.server = httptest.NewUnstartedServer(h)
	p.server.Config.ErrorLog = log.New(io.Discard, "", 0)
	if s.tls {
		p.server.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}, ClientAuth: tls.RequestClientCert}
		p.server.StartTLS()
		p.Transport = p.newTransport(t, 2)
	} else {
		p.server.Start()
	}
	t.Cleanup(func() {
		p.Close()
		p.server.CloseClientConnections()
		p.server.Close()
	})
	return p
}

func (s site) startPair(t *testing.T, client *chubby.Client) (leader, follower *process) {
	leader, follower = s.start(t, client, orders), s.start(t, client, orders)
	leader.lead(t, leader.server.URL)
	return leader, follower
}

// lead makes the process win the election, and returns once the process accepts requests.
func (p *process) lead(t *testing.T, value string) {
	t.Helper()
	l, err := p.client.Campaign(t.Context(), p.path, []byte(value))
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	p.leadership, p.stop, p.left = l, stop, make(chan struct{})
	_, opened := p.gate.Leads()
	go func() {
		defer close(p.left)
		p.Lead(ctx, l)
	}()
	<-opened
	t.Cleanup(func() {
		l.Resign(context.Background())
		<-p.left
	})
}

// newTransport returns a Transport that trusts httptest's certificate, and uses the given HTTP
// version over TLS.
func (p *process) newTransport(t *testing.T, version int) *http.Transport {
	conns := &http.Transport{ForceAttemptHTTP2: version == 2}
	if own := p.server.Client().Transport.(*http.Transport).TLSClientConfig; own != nil {
		conns.TLSClientConfig = &tls.Config{RootCAs: own.RootCAs}
	}
	t.Cleanup(conns.CloseIdleConnections)
	return conns
}

// ask sends a request to the process, and returns the status code and response body as one string.
func (p *process) ask(t *testing.T, method, path, body string) string {
	r, err := http.NewRequestWithContext(t.Context(), method, p.server.URL+path, strings.NewReader(body))
	if err != nil {
		return err.Error()
	}
	r.Host = "shop.example"
	return summarize(p.newTransport(t, 1).RoundTrip(r))
}

// send writes text to a new connection without TLS.
func (p *process) send(t *testing.T, text string) (net.Conn, *bufio.Reader) {
	t.Helper()
	conn, err := net.Dial("tcp", p.server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	io.WriteString(conn, text)
	return conn, bufio.NewReader(conn)
}

func summarize(resp *http.Response, err error) string {
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return strings.TrimSpace(fmt.Sprint(resp.StatusCode, " ", string(text)))
}

func wantPrefix(t *testing.T, got, want string) {
	t.Helper()
	if !strings.HasPrefix(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// await waits until it can receive from c. The timeout only turns a hang into a test failure.
func await[T any](t *testing.T, c <-chan T, what string) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(30 * time.Second):
		t.Fatalf("still waiting for %s", what)
	}
}

func newSignal() (<-chan struct{}, func()) {
	c := make(chan struct{})
	return c, sync.OnceFunc(func() { close(c) })
}

func echoBody(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Write(body)
}

// hideDeadlines is middleware whose ResponseWriter has no Unwrap method, so handlers cannot set
// deadlines. Much real middleware behaves this way.
func hideDeadlines(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(struct {
			http.ResponseWriter
			http.Flusher
		}{w, w.(http.Flusher)}, r)
	})
}
