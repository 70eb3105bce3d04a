package chubbyhttp

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/fence"
)

const orders = "/orders/leader"

// resource is the store that the leader writes to. It rejects stale fencing tokens, and counts how
// often each order was executed.
type resource struct {
	mu    sync.Mutex
	guard fence.Guard
	made  map[string]int
}

func (s *resource) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	time.Sleep(rand.N(2 * time.Millisecond)) // simulate work
	if err := r.Context().Err(); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.guard.Check(Leadership(r.Context()).Sequencer()); err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	if r.Method == http.MethodPost {
		s.made[string(id)+r.URL.RawQuery]++
	}
}

// replica is one process of a service.
type replica struct {
	using  sync.RWMutex    // read-locked during each request, write-locked during a restart
	conns  *http.Transport // the clients' connections to this replica
	addr   string
	server *http.Server
	stop   context.CancelFunc
	ended  chan error // receives the result of RunLeader
}

func (p *replica) start(t *testing.T, cell *chubbytest.Cell, i int, next http.Handler) {
	node := cell.Node(i)
	if err := node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	h := ToLeader(node.Client, orders, next)
	h.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	p.addr = l.Addr().String()
	p.conns = &http.Transport{MaxIdleConnsPerHost: 100}
	t.Cleanup(p.conns.CloseIdleConnections)
	p.server = &http.Server{Handler: h}
	go p.server.Serve(l)
	ctx, stop := context.WithCancel(context.Background())
	p.stop, p.ended = stop, make(chan error, 1)
	go func() { p.ended <- node.RunLeader(ctx, orders, []byte(p.addr), h.Lead) }()
}

func indexOf(replicas []replica, addr string) int {
	for i := range replicas {
		if replicas[i].addr == addr {
			return i
		}
	}
	return -1
}

// resign cancels RunLeader and waits for it to return, as a program does first at shutdown.
func (p *replica) resign() {
	p.stop()
	<-p.ended
}

// A web application that routes HTTP requests to its leader through chubby loses no request during
// a rolling restart, if clients avoid the replica that is restarting.
func TestRollingRestartLosesNoRequest(t *testing.T) {
	// Each POST must also be executed exactly once.
	cell := chubbytest.NewCell(t, 3)
	cell.Leader()
	next := &resource{made: make(map[string]int)}
	replicas := make([]replica, 3)
	for i := range replicas {
		replicas[i].start(t, cell, i, next)
	}

	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var mu sync.Mutex
	sent := make(map[string]bool)
	for c := range 8 {
		clients.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				p := &replicas[rand.N(len(replicas))]
				if !p.using.TryRLock() {
					continue // this replica is being restarted
				}
				id := fmt.Sprint(c, ".", n)
				url := "http://" + p.addr + "/order"
				client := http.Client{Transport: p.conns}
				var resp *http.Response
				var err error
				switch n % 3 {
				case 0:
					resp, err = client.Get(url)
				case 1:
					resp, err = client.Post(url, "text/plain", strings.NewReader(id))
				case 2:
					resp, err = client.Post(url+"?"+id, "", nil)
				}
				if err != nil {
					t.Errorf("order %s: %v", id, err)
				} else {
					text, _ := io.ReadAll(resp.Body)
					resp.Body.Close()
					if resp.StatusCode != http.StatusOK {
						t.Errorf("order %s: %s %s", id, resp.Status, text)
					}
				}
				p.using.RUnlock()
				mu.Lock()
				if n%3 != 0 {
					sent[id] = true
				}
				mu.Unlock()
			}
		})
	}
	restarted := make(map[int]bool)
	// This can take more than three restarts: if a replica campaigns late, another may lead twice.
	for len(restarted) < len(replicas) {
		for leader, err := range cell.Node(0).ObserveLeader(t.Context(), orders) {
			if err != nil {
				t.Fatal(err)
			}
			i := indexOf(replicas, string(leader.Value))
			if i < 0 {
				continue // there is no leader, or the leader shown has already stopped
			}
			p := &replicas[i]
			p.resign()
			p.using.Lock()
			// CloseIdleConnections can lose a response without a body, so no request may be running.
			p.conns.CloseIdleConnections()
			if err := p.server.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
			cell.Stop(i)
			cell.Restart(i)
			p.start(t, cell, i, next)
			p.using.Unlock()
			restarted[i] = true
			break
		}
	}
	stop()
	clients.Wait()
	for i := range replicas {
		replicas[i].resign()
		replicas[i].server.Close()
	}
	// Close the sessions while the cell still has a quorum to commit that.
	for _, n := range cell.Nodes() {
		s, err := n.Session(t.Context())
		if err == nil {
			err = s.Close(t.Context())
		}
		if err != nil {
			t.Error(err)
		}
	}
	for id := range sent {
		if next.made[id] != 1 {
			t.Errorf("order %s was made %d times", id, next.made[id])
		}
	}
	if len(next.made) != len(sent) {
		t.Errorf("%d orders were made, %d were sent", len(next.made), len(sent))
	}
}
