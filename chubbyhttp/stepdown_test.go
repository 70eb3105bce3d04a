package chubbyhttp_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

// After a handler has stepped down, nothing continues under its token: no running request, no work of
// LeadWhile, and no retry. The handler's own response arrives whole.
func TestHandlerStepsDown(t *testing.T) {
	for _, c := range []struct {
		name            string
		replicas, entry int
		while           bool
	}{{"alone", 1, 0, false}, {"forwarded", 3, 1, false}, {"LeadWhile", 3, 0, true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, c.replicas)
				cell.Leader()
				defer time.Sleep(time.Second) // net/http pauses before it closes a connection with an unread body
				running := make(chan context.Context, 10)
				next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					l := chubbyhttp.Leadership(r.Context())
					switch r.URL.Path {
					case "/wait":
						running <- r.Context()
						<-r.Context().Done()
						return
					case "/fail":
						l.StepDown(errors.New("timeout"))
						for len(running) > 0 {
							if (<-running).Err() == nil {
								t.Error("a request or the work continues after StepDown")
							}
						}
						w.WriteHeader(http.StatusBadGateway)
					}
					io.WriteString(w, l.Sequencer().String())
				})
				ctx, stop := context.WithCancel(t.Context())
				var all sync.WaitGroup
				defer all.Wait()
				defer stop()
				var addrs []string
				for i := range c.replicas {
					h, listener := chubbyhttp.ToLeader(cell.Node(i).Client, "/orders", next), cell.Listen(i, 80)
					h.Transport = cell.Transport(i)
					defer h.Close()
					server := &http.Server{Handler: h}
					go server.Serve(listener)
					defer server.Close()
					lead := h.Lead
					if c.while {
						lead = func(ctx context.Context, l *chubby.Leadership) error {
							return h.LeadWhile(ctx, l, func(ctx context.Context, _ *chubby.Leadership) error {
								running <- ctx
								<-ctx.Done()
								return nil
							})
						}
					}
					addrs = append(addrs, listener.Addr().String())
					all.Go(func() { _ = cell.Node(i).RunLeader(ctx, "/orders", []byte(listener.Addr().String()), lead) })
					time.Sleep(time.Second)
				}
				client := &http.Client{Transport: cell.Transport(chubbytest.Outside)}
				defer client.CloseIdleConnections()
				post := func(path string, want int) string {
					resp, err := client.Post("http://"+addrs[c.entry]+path, "text/plain", strings.NewReader("order"))
					if err != nil {
						t.Errorf("%s: %v", path, err)
						return ""
					}
					defer resp.Body.Close()
					body, err := io.ReadAll(resp.Body)
					if err != nil || resp.StatusCode != want {
						t.Errorf("%s got %s, %q and %v, want status %d", path, resp.Status, body, err, want)
					}
					return string(body)
				}
				old := post("/", http.StatusOK)
				var waiting sync.WaitGroup
				waiting.Go(func() { post("/wait", http.StatusBadGateway) })
				time.Sleep(time.Second)
				began := time.Now()
				if got := post("/fail", http.StatusBadGateway); got != old {
					t.Errorf("the handler's own response is %q, want %q", got, old)
				}
				if post("/", http.StatusOK) == old {
					t.Errorf("the retry ran under the old token %s", old)
				}
				if d := time.Since(began); d > time.Second {
					t.Errorf("the retry was served after %v", d)
				}
				waiting.Wait()
			})
		})
	}
}
