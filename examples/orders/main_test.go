package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// order sends an order to addr, expects the given number, and returns the replica that served it.
func order(t *testing.T, addr net.Addr, number int) (by string) {
	t.Helper()
	resp, err := http.Post("http://"+addr.String(), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	m := regexp.MustCompile(`^order (\d+), by (\w+): process \d+\n$`).FindStringSubmatch(string(text))
	if err != nil || m == nil || m[1] != fmt.Sprint(number) {
		t.Fatalf("%s %q %v, want order %d", resp.Status, text, err, number)
	}
	return m[2]
}

// The example service numbers orders without gaps, whichever replica receives them, even when the
// leader stops and another replica takes over.
func TestOrderNumbersHaveNoGapAcrossFailover(t *testing.T) {
	cell := chubbytest.NewCell(t, 3)
	defer http.DefaultClient.CloseIdleConnections()
	addrs, stop, ended := make(map[string]net.Addr), make(map[string]context.CancelFunc), make(chan error, 3)
	for _, node := range cell.Nodes() {
		l, id := listen(t), node.Status().ID
		var ctx context.Context
		ctx, stop[id] = context.WithCancel(context.Background())
		addrs[id] = l.Addr()
		go func() { ended <- serve(ctx, l, node) }()
	}
	number, leader := 0, ""
	for range 2 {
		for _, addr := range addrs {
			number++
			if by := order(t, addr, number); leader == "" {
				leader = by
			} else if by != leader {
				t.Errorf("order %d was served by %s, and the one before by %s", number, by, leader)
			}
		}
		delete(addrs, leader) // send no more orders to this replica
		stop[leader]()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		leader = ""
	}
	for id := range addrs {
		stop[id]()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

// The program in examples/orders, run as a single node, responds to an HTTP request and then shuts
// down cleanly.
func TestRunServesOrdersAsSingleNode(t *testing.T) {
	l, free := listen(t), listen(t)
	peers := map[string]string{"a": free.Addr().String()}
	free.Close()
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, "a", peers, t.TempDir(), l) }()
	order(t, l.Addr(), 1)
	http.DefaultClient.CloseIdleConnections()
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// lateStore delivers the write of order 2 after its sender's leadership has ended.
type lateStore struct{ store }

func (s lateStore) Set(ctx context.Context, path string, data []byte, conds ...chubby.Cond) (chubby.Stat, error) {
	if string(data) == "2" {
		if err := chubbyhttp.Leadership(ctx).Resign(context.Background()); err != nil {
			return chubby.Stat{}, err
		}
	}
	return s.store.Set(context.Background(), path, data, conds...)
}

// A former leader cannot use up a number, even if nobody has taken that number since it was read.
func TestFormerLeaderCannotNumberOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, node := t.Context(), chubbytest.NewCell(t, 1).Leader()
		orders := chubbyhttp.ToLeader(node.Client, election, &shop{store: lateStore{node}})
		defer orders.Close()
		ended := make(chan error)
		go func() { ended <- node.RunLeader(ctx, election, []byte("n0"), orders.Lead) }()
		for range 2 {
			orders.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil))
		}
		<-ended
		if last, err := node.Get(ctx, lastOrder); string(last.Data) != "1" {
			t.Errorf("the last order is %q (%v), want 1", last.Data, err)
		}
	})
}
