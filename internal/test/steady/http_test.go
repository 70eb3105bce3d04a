package steady

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

// serveAsLeader lets the client under load serve the requests itself.
func serveAsLeader(p *play) { p.startService(p.client) }

// serveAsStandby lets the client under load forward the requests to the other client.
func serveAsStandby(p *play) { p.startService(p.other) }

// startService gives both clients an HTTP server with ToLeader, and elects leader.
func (p *play) startService(leader *chubby.Client) {
	for _, c := range []*chubby.Client{p.client, p.other} {
		handler := chubbyhttp.ToLeader(c, "/service", http.HandlerFunc(serveRequest))
		handler.Transport, handler.Logger = p.newTransport(), p.log
		listener, server := p.cell.Listen(chubbytest.Outside, 0), &http.Server{Handler: handler}
		addr := listener.Addr().String()
		p.background.Go(func() { server.Serve(listener) })
		p.background.Go(func() {
			<-p.ctx.Done()
			server.Close()
			handler.Close()
		})
		if c == leader {
			p.background.Go(func() { c.RunLeader(p.ctx, "/service", []byte(addr), handler.Lead) })
		}
		if c == p.client {
			p.serviceURL = "http://" + addr
		}
	}
	p.httpClient = &http.Client{Transport: p.newTransport()}
	// The first request starts the handler's watch, which must not count as left behind by the load.
	must(p.sendRequest(p.ctx, http.MethodGet, "/echo", "")).Body.Close()
}

// newTransport closes idle connections soon, so that their goroutines do not look like a leak.
func (p *play) newTransport() *http.Transport {
	transport := p.cell.Transport(chubbytest.Outside)
	transport.IdleConnTimeout = 2 * time.Second
	return transport
}

func serveRequest(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/echo":
		body, _ := io.ReadAll(r.Body) // The sender notices a part that is missing.
		w.Write(body)
	case "/stream":
		io.WriteString(w, "first part")
		http.NewResponseController(w).Flush()
		<-r.Context().Done()
	case "/hang":
		<-r.Context().Done()
	}
}

// sendRequest calls the server of the client under load. Any status but 200 is an error.
func (p *play) sendRequest(ctx context.Context, method, path, body string) (*http.Response, error) {
	request := must(http.NewRequestWithContext(ctx, method, p.serviceURL+path, strings.NewReader(body)))
	response, err := p.httpClient.Do(request)
	if err == nil && response.StatusCode != http.StatusOK {
		response.Body.Close()
		return nil, fmt.Errorf("%s %s: %s", method, path, response.Status)
	}
	return response, err
}

// requestEcho sends body to the leader, and expects it back.
func (x turn) requestEcho(method, body string) error {
	response := must(x.sendRequest(x, method, "/echo", body))
	defer response.Body.Close()
	if got := must(io.ReadAll(response.Body)); string(got) != body {
		return fmt.Errorf("%s /echo: got %q, want %q", method, got, body)
	}
	return nil
}
