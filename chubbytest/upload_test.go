package chubbytest_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

// A bubble can end just after a leader that was still loading has refused a large upload.
func TestBubbleEndsAfterRefusedUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 2)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var handlers []*chubbyhttp.LeaderHandler
		for i := range 2 {
			h := chubbyhttp.ToLeader(cell.Node(i).Client, "/leader", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				n, _ := io.Copy(io.Discard, r.Body)
				fmt.Fprint(w, n)
			}))
			h.Transport, handlers = cell.Transport(i), append(handlers, h)
			defer h.Close()
			server, listener := &http.Server{Handler: h}, cell.Listen(i, 80)
			running.Go(func() { _ = server.Serve(listener) })
			defer server.Close()
		}
		l, err := cell.Node(0).Campaign(ctx, "/leader", []byte("n0:80"))
		if err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			time.Sleep(100 * time.Millisecond)
			_ = handlers[0].Lead(ctx, l)
		})
		client := &http.Client{Transport: cell.Transport(chubbytest.Outside)}
		response, err := client.Post("http://n1:80/", "text/plain", strings.NewReader(strings.Repeat("x", 300_000)))
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if body, err := io.ReadAll(response.Body); err != nil || string(body) != "300000" {
			t.Errorf("the response is %q, %v", body, err)
		}
	})
}

// Without a refused upload, the end of a cell lets no time pass in which a leftover timer could fire.
func TestEndOfCellFiresNoLeftoverTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		chubbytest.NewCell(t, 1).Listen(0, 80)
		time.AfterFunc(800*time.Millisecond, func() { t.Error("the timer has fired") })
	})
}
