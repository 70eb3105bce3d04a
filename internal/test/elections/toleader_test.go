package elections_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

// The ToLeader HTTP middleware logs one warning if the leader publishes an address that other
// replicas cannot use, such as a loopback address.
func TestToLeaderWarnsOfUnusableAddress(t *testing.T) {
	for nodes, warnings := range map[int]map[string]string{
		1: {"127.0.0.1:8080": "", "localhost:8080": ""}, // loopback is fine on a developer's single node
		3: {
			"n0:8080": "", "https://n0": "", "[fd00::1]:8080": "", "http://[fd00::1]/": "",
			"127.0.0.1:8080": "loopback", "http://localhost": "loopback", "[::1]:8080": "loopback",
			"n0": "no port", "": "no port", "fd00::1": "brackets", "fd00::1:8080": "brackets", "ftp://n0:21": "use host:port",
		},
	} {
		run(t, fmt.Sprint(nodes), nodes, withDir, func(s *stage) {
			node := s.Cell.Leader()
			for value, want := range warnings {
				var log logLines
				h := chubbyhttp.ToLeader(node.Client, path, http.NotFoundHandler())
				h.Logger = slog.New(slog.NewTextHandler(&log, nil))
				ctx, cancel := context.WithTimeout(s.Context(), 200*time.Millisecond)
				_ = node.RunLeader(ctx, path, []byte(value), h.Lead) // RunLeader returns the error of ctx
				cancel()
				s.Must(h.Close())
				if got := log.with("WARN"); len(got) != min(len(want), 1) || len(log.with(want)) != len(got) {
					s.Errorf("%q: the log has %q, want %q", value, got, want)
				}
			}
		})
	}
}

// An HTTP client that is subscribed to server-sent events from the application leader does not
// delay the handover to another replica.
func TestSwitchoverClosesEventStreamsAndDrainsOthers(t *testing.T) {
	// A subscription never finishes, so the ToLeader middleware closes it at once. Other responses,
	// including an event stream that responds to a POST, get time to finish.
	for _, tc := range []struct {
		name, method, contentType string
		floods                    bool // the client reads nothing, so the handler's write blocks
		drains                    bool
	}{
		{"stream", http.MethodGet, "Text/Event-Stream; charset=utf-8", false, false},
		{"stream that is not read", http.MethodGet, "text/event-stream", true, false},
		{"answer to a POST", http.MethodPost, "text/event-stream", false, true},
		{"download", http.MethodGet, "text/plain", false, true},
	} {
		run(t, tc.name, 2, withDir, func(s *stage) {
			next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", tc.contentType)
				_, err := io.WriteString(w, "data: hello\n\n")
				_ = http.NewResponseController(w).Flush()
				for tc.floods && err == nil {
					_, err = w.Write(make([]byte, 64<<10))
				}
				<-r.Context().Done()
			})
			var replicas sync.WaitGroup
			defer replicas.Wait()
			for i, node := range s.Cell.Nodes() {
				h := chubbyhttp.ToLeader(node.Client, path, next)
				defer h.Close()
				h.Transport = s.Cell.Transport(i)
				api, server := s.Cell.Listen(i, 8080), &http.Server{Handler: h}
				defer server.Close()
				ctx, stop := context.WithCancel(s.Context())
				defer stop()
				replicas.Go(func() { _ = server.Serve(api) })
				replicas.Go(func() { _ = node.RunLeader(ctx, path, []byte(api.Addr().String()), h.Lead, ordered(0)...) })
				s.awaitLeader()
			}
			request, err := http.NewRequest(tc.method, "http://n1:8080/", nil)
			s.Must(err)
			request.Header.Set("Accept", "text/event-stream")
			answer, err := s.Cell.Transport(chubbytest.Outside).RoundTrip(request)
			s.Must(err)
			defer answer.Body.Close()
			time.Sleep(time.Second)

			began := time.Now()
			s.Must(s.Cell.Node(0).Switchover(s.Context(), path, "n1"))
			if took := time.Since(began); tc.drains && took < 5*time.Second || !tc.drains && took > 500*time.Millisecond {
				s.Errorf("the handover took %v", took)
			}
			if !tc.floods {
				if text, err := io.ReadAll(answer.Body); string(text) != "data: hello\n\n" {
					s.Errorf("the client has read %q, %v", text, err)
				}
			}
		})
	}
}
