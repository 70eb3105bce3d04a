package chubbyhttp

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// A handler that resigns and finishes its response succeeds for its client. A response that a
// resignation has cut still fails.
func TestHandlerThatResigns(t *testing.T) {
	type result struct {
		status int
		body   string // compared only for a whole response with status 200
		cut    bool
	}
	cut, failed := result{status: 200, cut: true}, result{status: 502}
	for _, c := range []struct {
		steps, requestBody string
		want               result
	}{
		{"resign", "", result{200, "", false}},
		{"resign", "unread", result{200, "", false}},
		{"write resign write", "", result{200, "aa", false}},
		{"write resign write", "unread", result{200, "aa", false}},
		{"write flush resign write", "unread", result{200, "aa", false}},
		{"resign write flush", "", result{200, "a", false}},
		{"write resignByContext", "", result{200, "a", false}},
		{"resign read", "unread", failed},
		{"length write flush resign", "", cut},
		{"write resign err", "", cut},
		{"write flush resign done", "", cut},
		{"otherResigns", "", failed},
		{"write otherResigns resign", "", cut},
	} {
		for replica := range 2 {
			t.Run(fmt.Sprintf("%s/body=%s/replica=%d", c.steps, c.requestBody, replica), func(t *testing.T) {
				elected := make(chan *chubby.Leadership, 1)
				next := func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/resign" {
						runHandlerSteps(c.steps, <-elected, w, r)
					}
				}
				inService(t, next, func(t *testing.T, s *service) {
					l, err := s.cell.Node(0).Campaign(t.Context(), orders, []byte(s.addr(0)))
					if err != nil {
						t.Fatal(err)
					}
					elected <- l
					go s.handlers[0].Lead(t.Context(), l)
					post := func(path string) result {
						resp, err := s.client.Post("http://"+s.addr(replica)+path, "", strings.NewReader(c.requestBody))
						if err != nil {
							return cut // a replica may break the connection before it has passed the header on
						}
						defer resp.Body.Close()
						body, err := io.ReadAll(resp.Body)
						if err != nil || resp.StatusCode != http.StatusOK {
							body = nil
						}
						return result{resp.StatusCode, string(body), err != nil}
					}
					if got := post("/resign"); got != c.want {
						t.Errorf("got %+v, want %+v", got, c.want)
					}
					defer s.elect(0)()
					time.Sleep(time.Second) // net/http lingers for 500 ms before it closes a connection
					if got := post("/"); got != (result{status: 200}) {
						t.Errorf("the next request got %+v, want 200", got)
					}
				})
			})
		}
	}
}

// runHandlerSteps acts as a handler that takes the named steps and returns.
func runHandlerSteps(steps string, l *chubby.Leadership, w http.ResponseWriter, r *http.Request) {
	for step := range strings.FieldsSeq(steps) {
		switch step {
		case "resign":
			_ = l.Resign(context.Background())
		case "resignByContext":
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			_ = Leadership(ctx).Resign(ctx)
			cancel()
		case "otherResigns":
			time.AfterFunc(time.Second, func() { _ = l.Resign(context.Background()) })
			<-Leadership(r.Context()).Context().Done()
		case "length":
			w.Header().Set("Content-Length", "2")
		case "write":
			io.WriteString(w, "a")
		case "flush":
			w.(http.Flusher).Flush()
		case "read":
			_, _ = io.ReadAll(r.Body)
		case "err":
			_ = r.Context().Err()
		case "done":
			<-r.Context().Done()
		default:
			panic("unknown step " + step)
		}
	}
}
