package chubbyhttp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// If the application's leader resigns while sending an HTTP response, the client gets either the
// whole response or an error.
func TestLeaderChangeNeverSilentlyTruncatesResponse(t *testing.T) {
	// events returns a handler that writes "a", and then "b" after d unless the request is
	// cancelled first.
	events := func(d time.Duration) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			io.WriteString(w, "a")
			w.(http.Flusher).Flush()
			select {
			case <-time.After(d):
				io.WriteString(w, "b")
			case <-r.Context().Done():
			}
		}
	}
	type answer struct {
		status int
		body   string // compared only with status 200
		cut    bool
	}
	for name, c := range map[string]struct {
		accept string
		next   http.HandlerFunc
		want   answer
	}{
		"stream that ends within Drain": {"*/*", events(3 * time.Second), answer{200, "ab", false}},
		"stream that outlasts Drain":    {"*/*", events(time.Hour), answer{200, "a", true}},
		"stream of an EventSource":      {"text/html, Text/Event-Stream;q=0.9", events(3 * time.Second), answer{200, "a", true}},
		"full Content-Length": {"*/*", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "1")
			io.WriteString(w, "a")
			<-r.Context().Done()
		}, answer{200, "a", false}},
		"nothing written": {"*/*", func(_ http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
		}, answer{status: 502}},
		"error written after the end": {"*/*", func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			http.Error(w, "too late", http.StatusInternalServerError)
		}, answer{status: 500}},
	} {
		for replica := range 2 {
			t.Run(fmt.Sprintf("%s/replica=%d", name, replica), func(t *testing.T) {
				inService(t, c.next, func(t *testing.T, s *service) {
					time.AfterFunc(time.Second, s.elect(0))
					r, err := http.NewRequest(http.MethodGet, "http://"+s.addr(replica), nil)
					if err != nil {
						t.Fatal(err)
					}
					r.Header.Set("Accept", c.accept)
					resp, err := s.client.Do(r)
					if err != nil {
						t.Fatal(err)
					}
					defer resp.Body.Close()
					body, err := io.ReadAll(resp.Body)
					got := answer{status: resp.StatusCode, cut: err != nil}
					if got.status == http.StatusOK {
						got.body = string(body)
					}
					if got != c.want {
						t.Errorf("got %+v, want %+v", got, c.want)
					}
				})
			})
		}
	}
}

// When the application leader resigns in the middle of an HTTP response, the client gets an error,
// so that it cannot mistake the partial response for a complete one.
func TestAbortedResponseFailsBehindRecoveryMiddleware(t *testing.T) {
	// net/http lets a handler abort a response by panicking. The client must get the error even if
	// the server's middleware recovers from panics.
	node, err := chubby.Open(chubby.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	for _, http2 := range []bool{false, true} {
		t.Run(fmt.Sprint("http2=", http2), func(t *testing.T) {
			h := ToLeader(node.Client, orders, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", "text/event-stream")
				w.(http.Flusher).Flush()
				<-r.Context().Done()
			}))
			defer h.Close()
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				// Like common middleware, recover all panics, including http.ErrAbortHandler.
				defer func() { _ = recover() }()
				h.ServeHTTP(w, r)
			}))
			server.EnableHTTP2 = http2
			server.StartTLS()
			defer server.Close()

			ctx, resign := context.WithCancel(t.Context())
			defer resign()
			_, opened := h.gate.Leads()
			ended := make(chan error, 1)
			go func() { ended <- node.RunLeader(ctx, orders, []byte(server.URL), h.Lead) }()
			<-opened
			r, err := http.NewRequest(http.MethodGet, server.URL, nil)
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Accept", "text/event-stream")
			resp, err := server.Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			resign()
			if _, err := io.ReadAll(resp.Body); err == nil {
				t.Error("the stream has ended without an error")
			}
			if err := <-ended; !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
		})
	}
}
