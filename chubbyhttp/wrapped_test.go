package chubbyhttp

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A header that middleware has set reaches the handler, although the client names it in Connection.
func TestClientCannotRemoveHeaderOfMiddleware(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{around: identifyCaller, next: func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header["X-Caller"], r.Header["Proxy-Authorization"], r.Header["Keep-Alive"])
		}}.startPiped(t, openNode(t).Client, "1/1")
		resp, err := p.send("GET", "standby", nil,
			"Connection", "X-Caller, Keep-Alive", "Keep-Alive", "timeout=5", "Proxy-Authorization", "Basic eA==")
		wantPrefix(t, summarize(resp, err), "200 [guest] [] []")
	})
}

// identifyCaller is middleware that names the caller, and believes such a name only from a replica.
// X-Replica stands for the certificate of a replica.
func identifyCaller(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Replica") == "" {
			r.Header.Set("X-Caller", "guest")
			r.Header.Set("X-Replica", "yes")
		}
		h.ServeHTTP(w, r)
	})
}

const formType = "multipart/form-data; boundary=b"

// formWithFile returns a body of formType whose file "f" contains data.
func formWithFile(data []byte) []byte {
	return fmt.Appendf(nil, "--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\n%s\r\n--b--\r\n", data)
}

// saveUpload parses a body from formWithFile, and returns the name of the temporary file.
func saveUpload(t *testing.T, r *http.Request) string {
	if err := r.ParseMultipartForm(0); err != nil {
		t.Error(err)
		return ""
	}
	f, _, err := r.FormFile("f")
	if err != nil {
		t.Error(err)
		return ""
	}
	defer f.Close()
	return f.(*os.File).Name()
}

// The temporary files of a multipart form are deleted after the request, as without ToLeader.
func TestUploadedFilesAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files := make(chan string, 1)
		p := site{next: func(_ http.ResponseWriter, r *http.Request) {
			files <- saveUpload(t, r)
		}}.startPiped(t, openNode(t).Client, "1/1")
		for _, host := range []string{"bare", "leader", "standby"} {
			body := bytes.NewReader(formWithFile([]byte("a photo")))
			wantPrefix(t, summarize(p.send("POST", host, body, "Content-Type", formType)), "200")
			synctest.Wait()
			if os.Remove(<-files) == nil {
				t.Errorf("the upload to %s has left its file", host)
			}
		}
	})
}

// Middleware that has parsed a multipart form can still use its files after the handler has returned.
func TestUploadedFilesOfMiddlewareAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(http.ResponseWriter, *http.Request) {}, around: func(h http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				file := saveUpload(t, r)
				h.ServeHTTP(w, r)
				_, err := os.Stat(file)
				fmt.Fprint(w, err)
			})
		}}.startPiped(t, openNode(t).Client, "1/1")
		body := bytes.NewReader(formWithFile([]byte("a photo")))
		wantPrefix(t, summarize(p.send("POST", "leader", body, "Content-Type", formType)), "200 <nil>")
	})
}

func refuse(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, "log in first", http.StatusUnauthorized)
}

// lateConn delays what it reads. So its writer finishes, or notices that the connection is closed,
// before the response arrives.
type lateConn struct{ net.Conn }

func (c lateConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	time.Sleep(time.Millisecond)
	return n, err
}

// A client that is still sending a large upload to a standby gets the handler's refusal.
func TestRefusalOfLargeUploadReachesClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: refuse}.startPiped(t, openNode(t).Client, "1/1")
		p.wrapConn = func(_ string, conn net.Conn) net.Conn { return lateConn{conn} }
		data := make([]byte, 2<<20)
		for _, header := range [][]string{nil, {"Expect", "100-continue"}} {
			withLength, inChunks := bytes.NewReader(data), io.MultiReader(bytes.NewReader(data))
			for _, body := range []io.Reader{withLength, inChunks} {
				if got := summarize(p.send("PUT", "standby", body, header...)); got != "401 log in first" {
					t.Errorf("header %q, body %T: got %q", header, body, got)
				}
			}
		}
	})
}

// The leader closes the connection of a small refused request without a pause, so that a burst of
// such requests does not use up its sockets.
func TestRefusalOfSmallUploadHoldsNoConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: refuse}.startPiped(t, openNode(t).Client, "1/1")
		// The whole body arrives before the standby sees the response. Go 1.27 pauses after a part.
		p.wrapConn = func(_ string, conn net.Conn) net.Conn { return lateConn{conn} }
		for range 20 {
			wantPrefix(t, summarize(p.send("POST", "standby", strings.NewReader("{}"))), "401")
			synctest.Wait()
		}
		if n := p.leader.open.Load(); n > 2 {
			t.Errorf("after 20 requests in a row, the leader holds %d connections", n)
		}
	})
}

// sendEvents sends an event each second: three for the path /three, and otherwise without end.
func sendEvents(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	for i := 0; i < 3 || r.URL.Path != "/three"; i++ {
		io.WriteString(w, "data: x\n\n")
		w.(http.Flusher).Flush()
		select {
		case <-time.After(time.Second):
		case <-r.Context().Done():
			return
		}
	}
}

// readStream reads a response in the background, and reports how it has ended.
func (p *pipedSite) readStream(method, hostAndPath, accept string) <-chan error {
	ended := make(chan error, 1)
	go func() {
		resp, err := p.send(method, hostAndPath, nil, "Accept", accept)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
		}
		ended <- err
	}()
	synctest.Wait()
	return ended
}

func (s *pipedServer) shutDown(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := s.http.Shutdown(ctx); err != nil {
		t.Fatalf("Shutdown after a minute: %v", err)
	}
}

// Shutdown of a standby ends the event streams that it forwards, and lets other responses finish.
func TestShutdownOfStandbyEndsEventStreams(t *testing.T) {
	withBothVersions(t, func(t *testing.T, version int) {
		p := site{next: sendEvents}.startPiped(t, openNode(t).Client, fmt.Sprint(version, "/", version))
		endless := p.readStream("GET", "standby", "text/event-stream")
		post := p.readStream("POST", "standby/three", "text/event-stream")
		download := p.readStream("GET", "standby/three", "*/*")
		time.Sleep(time.Second)
		p.standby.shutDown(t)
		if <-endless == nil {
			t.Error("the cut stream looks whole")
		}
		if postErr, downloadErr := <-post, <-download; postErr != nil || downloadErr != nil {
			t.Errorf("a finite response was cut: POST %v, GET %v", postErr, downloadErr)
		}
	})
}

// A former leader's Shutdown ends an event stream whose client came back just before that call.
func TestShutdownOfFormerLeaderEndsReturningEventStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: sendEvents, around: func(h http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				time.Sleep(time.Second) // Shutdown begins meanwhile
				h.ServeHTTP(w, r)
			})
		}}.startPiped(t, openNode(t).Client, "1/1")
		first := p.readStream("GET", "leader", "text/event-stream")
		time.Sleep(2 * time.Second)
		p.leader.leadership.Resign(t.Context())
		<-first
		p.standby.lead(t, "standby:80")
		second := p.readStream("GET", "leader", "text/event-stream")
		p.leader.shutDown(t)
		if <-second == nil {
			t.Error("the cut stream looks whole")
		}
	})
}

// An upgrade works under a framework that holds the status back.
func TestUpgradeWorksIfMiddlewareHoldsStatusBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{around: holdStatus, next: func(w http.ResponseWriter, _ *http.Request) {
			upgradeAndSend(w, []byte("hello"))
		}}.startPiped(t, openNode(t).Client, "1/1")
		for _, host := range []string{"bare", "leader", "standby"} {
			wantPrefix(t, summarize(p.send("GET", host, nil, "Connection", "Upgrade", "Upgrade", "echo")), "101 hello")
		}
	})
}

// upgradeAndSend accepts an upgrade in the way of coder/websocket, sends data and closes the connection.
func upgradeAndSend(w http.ResponseWriter, data []byte) {
	w.Header().Set("Connection", "Upgrade")
	w.Header().Set("Upgrade", "echo")
	w.WriteHeader(http.StatusSwitchingProtocols)
	if holder, ok := w.(interface{ WriteHeaderNow() }); ok {
		holder.WriteHeaderNow()
	}
	if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
		conn.Write(data)
		conn.Close()
	}
}

// A standby keeps a quiet HTTP/2 connection to the leader, and replaces one that was dropped silently.
func TestStandbyReplacesDroppedHTTP2Connection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				time.Sleep(time.Minute)
			}
		}}.startPiped(t, openNode(t).Client, "1/2")
		var dropped atomic.Bool
		p.wrapConn = func(host string, conn net.Conn) net.Conn {
			if host != "leader" || dropped.Load() {
				return conn
			}
			return newDroppedConn(t, conn, &dropped)
		}
		wantPrefix(t, summarize(p.send("GET", "standby/slow", nil)), "200")
		dropped.Store(true)
		client := &http.Client{Transport: p.client, Timeout: 4 * time.Second}
		for start := time.Now(); summarize(client.Get("http://standby")) != "200"; time.Sleep(time.Second) {
			if time.Since(start) > 30*time.Second {
				t.Fatal("the dropped connection was not replaced within 30 s")
			}
		}
	})
}

// The program's own interval for pings is kept, and its Transport is not changed.
func TestCopyOfTransportKeepsPingSettings(t *testing.T) {
	for own, want := range map[time.Duration]time.Duration{0: 10 * time.Second, time.Hour: time.Hour} {
		conns := &http.Transport{HTTP2: &http.HTTP2Config{SendPingTimeout: own}}
		if got := copyTransport(conns).HTTP2.SendPingTimeout; got != want || conns.HTTP2.SendPingTimeout != own {
			t.Errorf("with %v, the copy has %v and the original %v", own, got, conns.HTTP2.SendPingTimeout)
		}
	}
}

// A 204 or 304 with a Content-Length reaches the client if the replicas use HTTP/2.
func TestEmptyResponseWithLengthIsForwarded(t *testing.T) {
	for _, code := range []int{http.StatusNoContent, http.StatusNotModified} {
		synctest.Test(t, func(t *testing.T) {
			p := site{next: func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Length", "7")
				w.WriteHeader(code)
			}}.startPiped(t, openNode(t).Client, "1/2")
			wantPrefix(t, summarize(p.send("GET", "standby", nil)), fmt.Sprint(code))
		})
	}
}

// The handler forgets a server after its Shutdown, so that a new server can take its variable.
func TestServerIsForgottenAfterShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: sendEvents}.startPiped(t, openNode(t).Client, "1/1")
		stream := p.readStream("GET", "standby", "text/event-stream")
		time.Sleep(time.Second)
		p.standby.shutDown(t)
		<-stream
		time.Sleep(2 * shutdownMemory)
		if _, known := p.standby.servers.Load(p.standby.http); known {
			t.Error("the handler still knows the server")
		}
	})
}

// The leader announces that it closes a connection, also if middleware has read the body for next.
func TestLeaderAnnouncesEndOfConnectionAfterUnreadUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{
			next: func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 5000)) },
			around: func(h http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					body, _ := io.ReadAll(r.Body)
					r.Body = io.NopCloser(bytes.NewReader(body))
					h.ServeHTTP(w, r)
				})
			},
		}.startPiped(t, openNode(t).Client, "1/1")
		resp, err := p.send("POST", "leader", bytes.NewReader(make([]byte, 300<<10)), "Expect", "100-continue")
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if _, err := io.ReadAll(resp.Body); err != nil || !resp.Close {
			t.Errorf("got error %v and Close %v, want a whole response with Connection: close", err, resp.Close)
		}
	})
}
