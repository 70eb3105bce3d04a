package chubbyhttp

import (
	"bufio"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// An HTTP request that a replica forwards to the application leader runs only once, even if the
// leader's HTTP handler panics.
func TestPanickingRequestRunsOnce(t *testing.T) {
	node := openNode(t)
	for _, tls := range []bool{false, true} {
		t.Run(fmt.Sprint("tls=", tls), func(t *testing.T) {
			var runs atomic.Int32
			_, follower := site{tls: tls, next: func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/bug" {
					runs.Add(1)
					panic("a bug in one page")
				}
			}}.startPair(t, node.Client)
			// GET is the harder case, because net/http normally retries a GET.
			for _, method := range []string{"GET", "POST"} {
				wantPrefix(t, follower.ask(t, "GET", "/", ""), "200")
				wantPrefix(t, follower.ask(t, method, "/bug", ""), "502")
				if n := runs.Swap(0); n != 1 {
					t.Errorf("%s ran %d times", method, n)
				}
			}
		})
	}
}

// If a client disconnects while its HTTP request is waiting for an application leader to be
// elected, the new leader does not execute that request.
func TestCancelledRequestNeverStarts(t *testing.T) {
	next := func(_ http.ResponseWriter, r *http.Request) { t.Errorf("%s was begun", r.Method) }
	inService(t, next, func(t *testing.T, s *service) {
		for i := range 2 {
			for _, request := range []string{
				"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
				"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\norder",
				"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\norder\r\n0\r\n\r\n",
				"PATCH / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nor",
			} {
				conn := s.send(i, request)
				time.Sleep(time.Second)
				conn.Close()
			}
		}
		time.Sleep(time.Second)
		s.elect(1)
		time.Sleep(time.Second)
	})
}

// A replica that forwards HTTP requests to the application leader responds with 400 to a malformed
// request, and 413 to a body over the application's size limit.
func TestMalformedRequestGetsClientError(t *testing.T) {
	node := openNode(t)
	s := site{next: echoBody}
	leader := s.start(t, node.Client, orders)
	leader.lead(t, leader.server.URL)
	s.around = func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, 10) }
	follower := s.start(t, node.Client, orders)
	wantPrefix(t, follower.ask(t, "POST", "/", "more than ten bytes"), "413")
	for _, request := range []string{
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\nno chunk\r\n",
		"GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: \xe4\r\n\r\n",
	} {
		_, answer := follower.send(t, request)
		wantPrefix(t, summarize(http.ReadResponse(answer, nil)), "400")
	}
}

// A replica that proxies an HTTP request to the application's leader relays the response without
// waiting for the client to finish uploading.
func TestForwardingIsFullDuplex(t *testing.T) {
	node := openNode(t)
	for _, tls := range []bool{false, true} {
		t.Run(fmt.Sprint("tls=", tls), func(t *testing.T) {
			_, follower := site{tls: tls, next: func(w http.ResponseWriter, r *http.Request) {
				http.NewResponseController(w).EnableFullDuplex()
				for rows := bufio.NewScanner(r.Body); rows.Scan(); {
					fmt.Fprintln(w, rows.Text())
					w.(http.Flusher).Flush()
				}
			}}.startPair(t, node.Client)
			body, feed := io.Pipe()
			defer feed.Close()
			go fmt.Fprintln(feed, 0)
			r, _ := http.NewRequest("POST", follower.server.URL, body)
			resp, err := follower.newTransport(t, 1).RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			rows := bufio.NewScanner(resp.Body)
			// The client sends each row only after it has received the response to the previous
			// row.
			for i := range 20 {
				if !rows.Scan() || rows.Text() != strconv.Itoa(i) {
					t.Fatalf("row %d: %q, %v", i, rows.Text(), rows.Err())
				}
				fmt.Fprintln(feed, i+1)
			}
		})
	}
}

// When a replica forwards an HTTPS request to the application leader, the application cannot
// mistake that replica's TLS certificate for the original client's.
func TestHandlerDoesNotSeeFollowerCertificate(t *testing.T) {
	leader, follower := site{tls: true, next: func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, len(r.TLS.PeerCertificates))
	}}.startPair(t, openNode(t).Client)
	follower.Transport.TLSClientConfig.Certificates = leader.server.TLS.Certificates
	wantPrefix(t, follower.ask(t, "GET", "/", ""), "200 0")
	r, _ := http.NewRequest("GET", leader.server.URL, nil)
	// A direct caller's certificate stays visible.
	wantPrefix(t, summarize(follower.Transport.RoundTrip(r)), "200 1")
}

// HTTP middleware that forwards requests to the application's leader can also forward WebSocket
// connections when that leader serves HTTPS.
func TestFollowerForwardsConnectionUpgradeToHTTPSLeader(t *testing.T) {
	// Over HTTPS, replicas normally use HTTP/2, which cannot upgrade a connection.
	node := openNode(t)
	leader := site{tls: true, next: func(w http.ResponseWriter, _ *http.Request) {
		serveSocket(w, func() {})
	}}.start(t, node.Client, orders)
	leader.lead(t, leader.server.URL)
	follower := site{}.start(t, node.Client, orders)
	follower.Transport = leader.newTransport(t, 2)
	_, answer := follower.send(t, socketRequest+"early\n")
	resp, err := http.ReadResponse(answer, nil)
	if err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(resp, err)
	}
	line, _ := answer.ReadString('\n')
	wantPrefix(t, line, "early")
}

// A replica can forward HTTPS requests to the application leader using an http.Transport in which
// only the trusted CAs are configured.
func TestOrdinaryTransportForwardsToHTTPSLeader(t *testing.T) {
	leader, follower := site{tls: true, next: echoBody}.startPair(t, openNode(t).Client)
	plain := new(http.Transport)
	plain.Clone() // Clone initializes TLSClientConfig, as the first request would
	plain.TLSClientConfig.RootCAs = leader.Transport.TLSClientConfig.RootCAs
	follower.Transport = plain
	wantPrefix(t, follower.ask(t, "POST", "/", "x"), "200 x")
}

// An HTTP request that a replica forwards to the application's leader still arrives when traffic
// between replicas must pass through an HTTP proxy server.
func TestForwardingThroughProxyTargetsLeader(t *testing.T) {
	// The proxy must be asked for the leader's address, not for the public host name in the
	// client's Host header.
	node := openNode(t)
	for _, custom := range []bool{false, true} {
		t.Run(fmt.Sprint("RoundTripper=", custom), func(t *testing.T) {
			leader, follower := site{next: func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprint(w, r.Host, r.URL.EscapedPath())
			}}.startPair(t, node.Client)
			host := leader.server.Listener.Addr().String()
			pass := &httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}, Transport: leader.newTransport(t, 1)}
			proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Host != host {
					t.Errorf("the proxy was asked for %s", r.URL)
					return
				}
				pass.ServeHTTP(w, r)
			}))
			defer proxy.Close()
			u, _ := url.Parse(proxy.URL)
			conns := &http.Transport{Proxy: http.ProxyURL(u)}
			want := "200 shop.example/a%2Fb"
			if custom {
				follower.RoundTripper, want = opaque{conns}, "200 "+host+"/a%2Fb"
			} else {
				leader.Transport, follower.Transport = conns, conns
			}
			wantPrefix(t, follower.ask(t, "GET", "/a%2Fb", ""), want)
		})
	}
}

// When a replica retries forwarding an HTTP POST to the application leader, the body arrives
// intact, even with a custom http.RoundTripper.
func TestRetryWithCustomRoundTripperKeepsRequestBody(t *testing.T) {
	// The retries happen because replica 1 wins the election five seconds before it starts serving.
	inService(t, echoBody, func(t *testing.T, s *service) {
		conns := s.handlers[0].Transport
		defer conns.CloseIdleConnections()
		s.handlers[0].RoundTripper, s.handlers[0].Transport = opaque{conns}, nil
		l, err := s.cell.Node(1).Campaign(t.Context(), orders, []byte(s.addr(1)))
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(5*time.Second, func() { s.handlers[1].Lead(t.Context(), l) })
		if code, text := s.ask(t.Context(), 0, "POST", "/", "order"); code != 200 || text != "order" {
			t.Errorf("%d %s", code, text)
		}
	})
}

// An HTTP request forwarded to one application's leader is refused if a different application now
// listens at that leader's address.
func TestLeaderOfOtherElectionRefusesRequest(t *testing.T) {
	// The other application has won an election of its own, in the same cell or in another cell.
	for _, otherCell := range []bool{false, true} {
		inService(t, func(http.ResponseWriter, *http.Request) { t.Error("next ran") }, func(t *testing.T, s *service) {
			crashed, err := s.cell.Node(1).Campaign(t.Context(), orders, []byte(s.addr(1)))
			if err != nil {
				t.Fatal(err)
			}
			node, path := s.cell.Node(1), "/billing/leader"
			if otherCell { // the other cell has the same name and election path
				// Session IDs are derived from the time, so wait to get a different ID.
				time.Sleep(time.Second)
				node, path = chubbytest.NewCell(t, 1).Leader(), orders
			}
			var other *chubby.Leadership
			for other == nil || other.Sequencer().Generation < crashed.Sequencer().Generation {
				if other != nil {
					other.Resign(t.Context())
				}
				other, err = node.Campaign(t.Context(), path, nil)
				if err != nil {
					t.Fatal(err)
				}
			}
			go s.handlers[1].Lead(t.Context(), other)
			if code, text := s.ask(t.Context(), 0, "DELETE", "/items/7", ""); code != 503 {
				t.Errorf("other cell: %v: %d %s", otherCell, code, text)
			}
		})
	}
}

// A replica that serves HTTP under a path prefix, such as /shop/orders, can forward requests to an
// application leader that serves without a prefix.
func TestFollowerWithURLPrefixForwardsToLeaderWithoutPrefix(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	node := openNode(t)
	// If the leader uses a different prefix, the request fails with 503.
	for prefix, want := range map[string]string{"": "200 /7 x", "/shop": "503"} {
		t.Run("prefix="+prefix, func(t *testing.T) {
			s := site{next: func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				fmt.Fprint(w, r.URL.Path, " ", string(body))
			}}
			s.around = func(h http.Handler) http.Handler { return http.StripPrefix(prefix, h) }
			leader := s.start(t, node.Client, orders)
			leader.lead(t, leader.server.URL)
			s.around = func(h http.Handler) http.Handler { return http.StripPrefix("/shop/orders", h) }
			wantPrefix(t, s.start(t, node.Client, orders).ask(t, "PUT", "/shop/orders/7", "x"), want)
		})
	}
}

type gzipWriter struct {
	http.ResponseWriter
	to io.Writer
}

func (w gzipWriter) Write(p []byte) (int, error) { return w.to.Write(p) }

func (w gzipWriter) WriteHeader(code int) {
	w.Header().Del("Content-Length")
	w.ResponseWriter.WriteHeader(code)
}

// When one replica forwards an HTTP request to another and both use gzip middleware, the response
// is compressed only once.
func TestForwardedResponseIsCompressedOnce(t *testing.T) {
	compress := func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Accept-Encoding") == "gzip" {
				w.Header().Set("Content-Encoding", "gzip")
				to := gzip.NewWriter(w)
				defer to.Close()
				w = gzipWriter{w, to}
			}
			h.ServeHTTP(w, r)
		})
	}
	_, follower := site{next: echoBody, around: compress}.startPair(t, openNode(t).Client)
	wantPrefix(t, follower.ask(t, "POST", "/", "order"), "200 order")
}

// If the application leader advertises an HTTP address with no specific host, such as ":80", other
// replicas forward requests to the host of that leader's Raft node.
func TestWildcardAddressUsesHostOfLeaderNode(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node, err := chubby.Open(chubby.Options{ID: "a", Listen: free.Addr().String(), Network: listening{free}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })
	for _, wildcard := range []string{":", "[::]:", "0.0.0.0:", "http://[::]:"} {
		t.Run(wildcard, func(t *testing.T) {
			s := site{next: echoBody}
			leader, follower := s.start(t, node.Client, orders), s.start(t, node.Client, orders)
			addr := leader.server.Listener.Addr().String()
			_, port, _ := net.SplitHostPort(addr)
			leader.lead(t, wildcard+port)
			follower.Transport = &http.Transport{DialContext: func(_ context.Context, _, to string) (net.Conn, error) {
				if to != addr {
					t.Errorf("%s is dialled, want %s", to, addr)
				}
				return net.Dial("tcp", addr)
			}}
			wantPrefix(t, follower.ask(t, "POST", "/", "x"), "200 x")
		})
	}
}

// listening is a network whose listener is already open, so that no other test can take its port.
type listening struct{ net.Listener }

func (l listening) Listen(context.Context, string) (net.Listener, error) { return l.Listener, nil }

func (listening) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// If the application leader advertises a wildcard HTTP address, such as "[::]:80", that other
// replicas cannot reach, the log advises using the machine's real address.
func TestRemoteLeaderWithWildcardAddressIsWarned(t *testing.T) {
	inService(t, echoBody, func(t *testing.T, s *service) {
		// A remote client has no node whose host could replace the wildcard.
		client := s.cell.Dial()
		h := ToLeader(client, orders, nil)
		h.Logger = slog.New(slog.NewTextHandler(s.log, nil))
		ctx, stop := context.WithCancel(t.Context())
		var leads sync.WaitGroup
		defer leads.Wait()
		defer stop()
		leads.Go(func() { client.RunLeader(ctx, orders, []byte("[::]:80"), h.Lead) })
		time.Sleep(time.Second)
		const advice = "publish the address of its machine"
		if !strings.Contains(s.log.String(), advice) {
			t.Errorf("the leader's log says %q", s.log)
		}
		code, _ := s.ask(t.Context(), 0, "GET", "/", "")
		if code != 503 || strings.Count(s.log.String(), advice) != 2 {
			t.Errorf("%d, and the logs say %q", code, s.log)
		}
	})
}
