package contracts

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

const (
	shopElection  = "/shop/leader"
	eventInterval = 200 * time.Millisecond
	tickEvent     = "data:tick\n\n"
)

// catalog is larger than the buffers of a connection, so a slowLink blocks its handler.
var catalog = strings.Repeat("0123456789abcdef", 64<<10)

// framework builds handlers in the idiom of one web framework, with its recovery middleware.
type framework struct {
	route func(*shop) http.Handler        // serves /orders, /uploads, /catalog and /events behind ToLeader
	mount func(http.Handler) http.Handler // puts a router around ToLeader; nil for none
}

// order is the body of a JSON POST.
type order struct {
	Item  string
	Takes time.Duration
}

func (o order) process(ctx context.Context) error { return pause(ctx, o.Takes) }

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// shop is a service with two replicas, in virtual time.
type shop struct {
	test            context.Context // ends the calls and streams that hang
	cell            *chubbytest.Cell
	protocols       http.Protocols
	catalogPath     string
	leader, standby shopReplica // by their roles at the start

	mu struct {
		sync.Mutex
		runs map[string][]string // for each request's name, the replicas that have begun it
	}
}

type shopReplica struct {
	name, url string
	client    *chubby.Client
	stop      context.CancelFunc
	stopped   <-chan struct{} // closed when RunLeader has returned
}

func startShop(t *testing.T, f framework, httpVersion int) *shop {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	s := &shop{test: ctx, cell: chubbytest.NewCell(t, 1), catalogPath: filepath.Join(t.TempDir(), "catalog")}
	s.mu.runs = make(map[string][]string)
	s.protocols.SetHTTP1(httpVersion == 1)
	s.protocols.SetUnencryptedHTTP2(httpVersion == 2)
	if err := os.WriteFile(s.catalogPath, []byte(catalog), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { time.Sleep(longCall) }) // virtual time must outlast all sleeping goroutines
	s.leader = s.startReplica(t, f, "leader")
	s.standby = s.startReplica(t, f, "standby")
	return s
}

func (s *shop) startReplica(t *testing.T, f framework, name string) shopReplica {
	client, listener := s.cell.Dial(), s.cell.Listen(0, 0)
	url := "http://" + listener.Addr().String()
	h := chubbyhttp.ToLeader(client, shopElection, s.recordRuns(name, f.route(s)))
	h.RoundTripper = slowLink{s.newTransport()}
	server := &http.Server{Handler: h, Protocols: &s.protocols}
	if f.mount != nil {
		server.Handler = f.mount(h)
	}
	go server.Serve(listener)
	ctx, stop := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		client.RunLeader(ctx, shopElection, []byte(url), h.Lead)
	}()
	t.Cleanup(func() {
		<-stopped
		server.Close()
		h.Close()
	})
	time.Sleep(time.Second) // replicas join the election in the order of their starts
	return shopReplica{name, url, client, stop, stopped}
}

func (s *shop) newTransport() *http.Transport {
	return &http.Transport{
		DialContext: s.cell.Transport(0).DialContext,
		Protocols:   &s.protocols,
		HTTP2:       &http.HTTP2Config{MaxReceiveBufferPerStream: 128 << 10},
	}
}

func (s *shop) recordRuns(replicaName string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := r.Header.Get("X-Name")
		s.mu.Lock()
		s.mu.runs[name] = append(s.mu.runs[name], replicaName)
		s.mu.Unlock()
		next.ServeHTTP(w, r)
	})
}

func (s *shop) listRuns(name string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.runs[name]
}

// endLeaderSession makes the leader lose its leadership without Drain.
func (s *shop) endLeaderSession(t *testing.T) {
	session, err := s.leader.client.Session(t.Context())
	if err == nil {
		err = s.cell.Leader().EndSession(t.Context(), session.ID())
	}
	if err != nil {
		t.Error(err)
	}
}
