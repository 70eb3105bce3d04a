package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/examples/internal/freeaddr"
)

type replica struct {
	api, metrics string
	stop         func()
}

// start runs a replica whose handler responds with name. Start the next replica only when this one
// has responded, because replicas share the environment.
func start(t *testing.T, member, name string) replica {
	r := replica{api: freeaddr.New(t), metrics: freeaddr.New(t)}
	t.Setenv("CHUBBY_ADDRS", member)
	t.Setenv("CHUBBY_HTTP", r.metrics)
	t.Setenv("ORDERS_HTTP", strings.TrimPrefix(r.api, "127.0.0.1"))
	t.Setenv("ORDERS_NAME", name)
	t.Setenv("ORDERS_HOST", "127.0.0.1")
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		err := run(ctx, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, name) }))
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", name, err)
		}
	})
	r.stop = func() {
		cancel()
		running.Wait()
		http.DefaultClient.CloseIdleConnections() // A later replica may get the same port.
	}
	t.Cleanup(r.stop)
	return r
}

// await requests a page until its body contains want.
func await(t *testing.T, page, want string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		var body []byte
		r, err := http.Get("http://" + page)
		if err == nil {
			body, err = io.ReadAll(r.Body)
			r.Body.Close()
		}
		if strings.Contains(string(body), want) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %q, %v; want %q", page, body, err, want)
		}
	}
}

// A standby forwards requests to the leader, and serves them itself once the leader has stopped.
func TestStandbyForwardsAndTakesOver(t *testing.T) {
	member := freeaddr.New(t)
	node, err := chubby.Open(chubby.Options{Listen: member})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })

	first := start(t, member, "first")
	await(t, first.api, "first")
	if leader, err := node.Leader(t.Context(), "/orders/leader"); string(leader.Value) != first.api || leader.Name != "first" {
		t.Errorf("the leader %q has published %q, %v; want first and %s", leader.Name, leader.Value, err, first.api)
	}
	second := start(t, member, "second")
	await(t, second.api+"/chubby/livez?stuck=1m", "ok")
	await(t, second.metrics+"/chubby/metrics", "chubby_election_leading")
	await(t, second.api, "first")
	first.stop()
	await(t, second.api, "second")
}

// A replica that cannot reach the cell fails its health check, so that a rolling update stalls.
func TestReplicaWithoutCellIsUnhealthy(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	r := start(t, silent.Addr().String(), "waiting")
	dialled, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	if response, err := http.Get("http://" + r.api + "/chubby/livez"); err == nil {
		response.Body.Close()
		t.Errorf("the health check gets %s while Dial waits", response.Status)
	}
}
