package workload

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

// Switchover measures how long Switchover takes to move the leadership among three nodes, while
// callers keep sending HTTP requests to all of them.
func Switchover(b *testing.B, nodes []*chubby.Node, callers int) {
	const path = "/bench/leader"
	var replicas, load sync.WaitGroup
	defer replicas.Wait()
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	var urls []string
	for _, node := range nodes {
		h := chubbyhttp.ToLeader(node.Client, path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			token := chubbyhttp.Leadership(r.Context()).Sequencer()
			if _, err := node.Set(r.Context(), "/bench/order", nil, chubby.IfHolds(token)); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		}))
		defer h.Close()
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		server := &http.Server{Handler: h}
		defer server.Close()
		urls = append(urls, "http://"+l.Addr().String())
		replicas.Go(func() { _ = server.Serve(l) })
		replicas.Go(func() { _ = node.RunLeader(ctx, path, []byte(l.Addr().String()), h.Lead, chubby.Priority(0)) })
	}
	var list []chubby.Candidate
	for ; len(list) < len(nodes); time.Sleep(10 * time.Millisecond) {
		var err error
		if list, _, err = nodes[0].Candidates(ctx, path); err != nil {
			b.Fatal(err)
		}
	}

	var over atomic.Bool
	var served atomic.Int64
	defer load.Wait()
	defer over.Store(true)
	for caller := range callers {
		load.Go(func() {
			client := &http.Client{Transport: new(http.Transport)}
			defer client.CloseIdleConnections()
			for !over.Load() {
				// Each request makes a write guarded by the fencing token, and no request may fail.
				r, err := client.Post(urls[caller%len(urls)], "", strings.NewReader("order"))
				if err != nil {
					b.Error(err)
					return
				}
				if text, _ := io.ReadAll(r.Body); r.StatusCode != http.StatusOK {
					b.Errorf("%s: %s", r.Status, text)
				}
				r.Body.Close()
				served.Add(1)
			}
		})
	}
	var total time.Duration
	var times []time.Duration
	for b.Loop() {
		time.Sleep(50 * time.Millisecond) // so that the load reaches each leader
		to, began := list[(len(times)+1)%len(list)].Name, time.Now()
		if err := nodes[len(times)/3%3].Switchover(ctx, path, to); err != nil {
			b.Fatal(err)
		}
		took := time.Since(began)
		times, total = append(times, took), total+took
	}
	slices.Sort(times)
	b.ReportMetric(float64(total)/float64(len(times)), "ns/op") // without the sleeps
	b.ReportMetric(times[len(times)/2].Seconds()*1000, "median-ms")
	b.ReportMetric(times[len(times)-1].Seconds()*1000, "longest-ms")
	if callers > 0 {
		b.ReportMetric(float64(served.Load()), "requests")
	}
}
