package chubbyhttp

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// BenchmarkMetrics measures the cost of one Prometheus scrape of a node.
func BenchmarkMetrics(b *testing.B) {
	n, err := chubby.Open(chubby.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	if err := n.WaitReady(b.Context()); err != nil {
		b.Fatal(err)
	}
	var text []byte
	b.ReportAllocs()
	for b.Loop() {
		text = appendMetrics(text[:0], n.Metrics())
	}
}

// BenchmarkToLeader measures how long an HTTP request takes when sent straight to the application
// leader, and when forwarded by another replica.
func BenchmarkToLeader(b *testing.B) {
	n, err := chubby.Open(chubby.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	next := func(_ http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) }
	leads, other := ToLeader(n.Client, "/leader", http.HandlerFunc(next)), ToLeader(n.Client, "/leader", nil)
	here, there := httptest.NewServer(leads), httptest.NewServer(other)
	ctx, stop := context.WithCancel(b.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		n.RunLeader(ctx, "/leader", []byte(here.URL), leads.Lead)
	}()
	defer func() {
		stop()
		<-ended
		there.Close()
		here.Close()
		leads.Close()
		other.Close()
	}()
	for _, method := range []string{"GET", "POST"} {
		for name, server := range map[string]*httptest.Server{"leader": here, "another": there} {
			b.Run("method="+method+"/at="+name, func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					r, err := http.NewRequest(method, server.URL, nil)
					if method == "POST" {
						r, err = http.NewRequest(method, server.URL, strings.NewReader("an order"))
					}
					if err != nil {
						b.Fatal(err)
					}
					resp, err := server.Client().Do(r)
					if err != nil || resp.StatusCode != http.StatusOK {
						b.Fatal(resp, err)
					}
					resp.Body.Close()
				}
			})
		}
	}
}
