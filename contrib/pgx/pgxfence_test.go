package pgxfence

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/chubbygo/chubby/fence"
)

// These tests check what depends on time. Real servers are tested in internal/test/databases.

const idle = 10 * time.Second

var token = fence.Sequencer{Cell: "local", Epoch: 1, Path: "/a", Mode: fence.Exclusive, Generation: 1}

func doNothing(pgx.Tx) error { return nil }

// serveFake is a server at which every statement changes one row.
func serveFake(conn net.Conn) {
	defer conn.Close()
	backend := pgproto3.NewBackend(conn, conn)
	first, _ := backend.ReceiveStartupMessage()
	if _, ok := first.(*pgproto3.StartupMessage); !ok {
		return
	}
	backend.Send(&pgproto3.AuthenticationOk{})
	for status := byte('I'); ; {
		backend.Send(&pgproto3.ReadyForQuery{TxStatus: status})
		_ = backend.Flush() // Receive then fails too
		message, _ := backend.Receive()
		query, ok := message.(*pgproto3.Query)
		switch {
		case !ok:
			return
		case strings.HasPrefix(query.String, "BEGIN"):
			status = 'T'
		case query.String == "commit" || query.String == "rollback":
			status = 'I'
		}
		backend.Send(&pgproto3.CommandComplete{CommandTag: []byte("UPDATE 1")})
	}
}

// withFake runs test in virtual time, and checks that the Guard keeps no queue afterwards.
func withFake(t *testing.T, test func(t *testing.T, guard *Guard, db *pgxpool.Pool)) {
	synctest.Test(t, func(t *testing.T) {
		config, err := pgxpool.ParseConfig("host=/fake sslmode=disable pool_max_conns=30")
		if err != nil {
			t.Fatal(err)
		}
		config.ConnConfig.DialFunc = func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go serveFake(server)
			return client, nil
		}
		db, err := pgxpool.NewWithConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		guard := New("local", "/a", idle)
		test(t, guard, db)
		db.Close()
		time.Sleep(time.Second) // the pool leaves a sleeping goroutine for each closed connection
		if got := len(guard.turns.queues); got != 0 {
			t.Errorf("the Guard keeps %d queues, want 0", got)
		}
	})
}

// startHungCalls starts n calls whose work returns only after release.
func startHungCalls(t *testing.T, guard *Guard, db *pgxpool.Pool, n int) (release func()) {
	var calls sync.WaitGroup
	released := make(chan struct{})
	for range n {
		calls.Go(func() {
			if err := guard.Do(t.Context(), db, token, func(pgx.Tx) error { <-released; return nil }); err != nil {
				t.Error(err)
			}
		})
	}
	synctest.Wait()
	return func() { close(released); calls.Wait() }
}

// Hung calls use one connection at first, and never more than two.
func TestWaitingCallsTakeNoConnections(t *testing.T) {
	withFake(t, func(t *testing.T, guard *Guard, db *pgxpool.Pool) {
		defer startHungCalls(t, guard, db, 50)()
		for _, want := range []int32{1, 2} {
			if got := db.Stat().AcquiredConns(); got != want {
				t.Errorf("%d connections are in use, want %d", got, want)
			}
			time.Sleep(10 * idle)
		}
	})
}

// A hung call delays a call with the same token by idle, and a call with a newer token not at all.
func TestHungCallDelaysOnlyItsOwnToken(t *testing.T) {
	newer := token
	newer.Generation++
	for s, want := range map[fence.Sequencer]time.Duration{token: idle, newer: 0} {
		withFake(t, func(t *testing.T, guard *Guard, db *pgxpool.Pool) {
			defer startHungCalls(t, guard, db, 1)()
			began := time.Now()
			if err := guard.Do(t.Context(), db, s, doNothing); err != nil || time.Since(began) != want {
				t.Errorf("generation %d: got %v after %v, want nil after %v", s.Generation, err, time.Since(began), want)
			}
		})
	}
}

// Work that still hangs after its context has ended leaves its place in the pool to other calls.
func TestHungWorkDoesNotUseUpPool(t *testing.T) {
	withFake(t, func(t *testing.T, guard *Guard, db *pgxpool.Pool) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := guard.Do(ctx, db, token, func(pgx.Tx) error {
			time.Sleep(2 * time.Second)
			if got := db.Stat().TotalConns(); got != 0 {
				t.Errorf("the pool counts %d connections, want 0", got)
			}
			return nil
		})
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want context.DeadlineExceeded", err)
		}
	})
}

// At twice the load that the database can take, calls still succeed, and few lose their connection.
func TestOverloadClosesFewConnections(t *testing.T) {
	withFake(t, func(t *testing.T, guard *Guard, db *pgxpool.Pool) {
		var calls sync.WaitGroup
		var successes atomic.Int64
		for range 200 {
			time.Sleep(25 * time.Millisecond)
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if guard.Do(ctx, db, token, func(pgx.Tx) error { time.Sleep(51 * time.Millisecond); return nil }) == nil {
					successes.Add(1)
				}
			})
		}
		calls.Wait()
		if got := db.Stat().NewConnsCount(); got > 10 || successes.Load() < 100 {
			t.Errorf("%d calls succeeded on %d connections, want at least 100 on at most 10", successes.Load(), got)
		}
	})
}

// afterCommit is a tracer that is called when the server has responded to a commit.
type afterCommit func()

func (afterCommit) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

func (f afterCommit) TraceQueryEnd(_ context.Context, conn *pgx.Conn, _ pgx.TraceQueryEndData) {
	if conn.PgConn().TxStatus() == 'I' {
		f()
	}
}

// Do fails if its context ends during the commit, even though the server confirms that commit.
func TestDoDistrustsCancelledCommit(t *testing.T) {
	withFake(t, func(t *testing.T, guard *Guard, db *pgxpool.Pool) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		config := db.Config()
		config.ConnConfig.Tracer = afterCommit(cancel)
		traced, err := pgxpool.NewWithConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		defer traced.Close()
		if err := guard.Do(ctx, traced, token, doNothing); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want context.Canceled", err)
		}
	})
}

// Do fails if work has rolled back, although PostgreSQL would confirm a commit afterwards.
func TestDoFailsIfWorkEndsTransaction(t *testing.T) {
	withFake(t, func(t *testing.T, guard *Guard, db *pgxpool.Pool) {
		rollBack := func(db pgx.Tx) error { _, err := db.Exec(t.Context(), "rollback"); return err }
		if guard.Do(t.Context(), db, token, rollBack) == nil {
			t.Error("Do succeeds")
		}
	})
}

// Do refuses an idle timeout that PostgreSQL would reject, or take for no timeout.
func TestDoRefusesIdleOutOfRange(t *testing.T) {
	for _, idle := range []time.Duration{-time.Second, 0, 10, 600 * time.Hour} {
		if New("local", "/a", idle).Do(t.Context(), nil, token, doNothing) == nil {
			t.Errorf("Do succeeds with %v", idle)
		}
	}
}
