package queues

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/fence/sqlfence"
	"github.com/chubbygo/chubby/internal/test/fakesql"
	"github.com/chubbygo/chubby/recipes"
)

func openSet(_ *testing.T, _ *chubbytest.Cell, client *chubby.Client) call {
	return func(ctx context.Context, _ func(context.Context) error) error {
		_, err := client.Set(ctx, "/key", []byte("value"))
		return err
	}
}

func openLock(_ *testing.T, _ *chubbytest.Cell, client *chubby.Client) call {
	return func(ctx context.Context, work func(context.Context) error) error {
		return client.WithLock(ctx, "/lock", func(ctx context.Context, _ *chubby.Lock) error { return work(ctx) })
	}
}

// openRLock makes every fourth call a writer, because readers alone never queue.
func openRLock(_ *testing.T, _ *chubbytest.Cell, client *chubby.Client) call {
	var calls atomic.Int64
	return func(ctx context.Context, work func(context.Context) error) error {
		lock := client.RLock
		if calls.Add(1)%4 == 0 {
			lock = client.Lock
		}
		l, err := lock(ctx, "/lock")
		if err != nil {
			return err
		}
		defer l.Unlock(ctx) // continues in the background after the deadline
		return work(ctx)
	}
}

// permits is so large that the load is more than the head of the queue could serve alone, and so
// small that a full queue is longer than the number of permits.
const permits = 16

func openSemaphore(t *testing.T, _ *chubbytest.Cell, client *chubby.Client) call {
	seats, err := recipes.NewSemaphore(client, "/seats", permits)
	must(t, err)
	return func(ctx context.Context, work func(context.Context) error) error {
		seat, err := seats.Acquire(ctx)
		if err != nil {
			return err
		}
		defer seat.Release(ctx) // continues in the background after the deadline
		return work(ctx)
	}
}

// handlerSlots is how many requests the leader's handler serves at a time.
const handlerSlots = 4

// openToLeader sends requests through a replica that uses client, to a leader on the last follower.
func openToLeader(t *testing.T, cell *chubbytest.Cell, client *chubby.Client) call {
	const election = "/leader"
	var works sync.Map // the work of each running call, by the body of its request
	slots := make(chan struct{}, handlerSlots)
	next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, _ := io.ReadAll(r.Body)
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-r.Context().Done():
		}
		if work, ok := works.Load(string(id)); !ok || work.(func(context.Context) error)(r.Context()) != nil {
			w.WriteHeader(http.StatusGatewayTimeout)
		}
	})

	leading := (follower(cell) + 1) % 3
	listener := cell.Listen(leading, 8080)
	leader := chubbyhttp.ToLeader(cell.Node(leading).Client, election, next)
	server := &http.Server{Handler: leader}
	var running sync.WaitGroup
	running.Go(func() { server.Serve(listener) })
	running.Go(func() {
		cell.Node(leading).RunLeader(t.Context(), election, []byte(listener.Addr().String()), leader.Lead)
	})
	replica := chubbyhttp.ToLeader(client, election, next)
	replica.Transport = cell.Transport(chubbytest.Outside)
	t.Cleanup(func() {
		replica.Close()
		server.Close()
		running.Wait()
		leader.Close()
	})

	var calls atomic.Int64
	return func(ctx context.Context, work func(context.Context) error) error {
		id := strconv.FormatInt(calls.Add(1), 10)
		works.Store(id, work)
		defer works.Delete(id)
		response := httptest.NewRecorder()
		replica.ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodPost, "/", strings.NewReader(id)))
		if response.Code != http.StatusOK {
			return fmt.Errorf("status %d: %s", response.Code, response.Body)
		}
		return nil
	}
}

// openSQLFence makes transactions under a lock that client holds. Connecting to the database takes
// longer than the gap between two calls, so each closed connection lengthens the queue.
func openSQLFence(t *testing.T, _ *chubbytest.Cell, client *chubby.Client) call {
	l, err := client.Lock(t.Context(), "/payer")
	must(t, err)
	server := fakesql.New(t)
	server.RoundTrip, server.ConnectTime = 10*time.Millisecond, 200*time.Millisecond
	guard := sqlfence.NewPostgres(l.Sequencer().Cell, l.Path(), 10*time.Second)
	return func(ctx context.Context, work func(context.Context) error) error {
		if err := l.GoneReason(); err != nil {
			return err
		}
		return guard.Do(ctx, server.DB, l.Sequencer(), func(*sql.Tx) error { return work(ctx) })
	}
}
