package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/fence"
)

// fakePostgres has one row lock, and aborts a transaction in which a statement has failed.
type fakePostgres struct {
	row          chan struct{} // capacity 1; a send locks the row
	refusesCheck bool
	waiters      atomic.Int64 // transactions that wait for the row
	checks       atomic.Int64 // attempts to set client_connection_check_interval
}

func (p *fakePostgres) Connect(context.Context) (driver.Conn, error) {
	return &fakeConn{server: p}, nil
}
func (p *fakePostgres) Driver() driver.Driver { return nil }

type fakeConn struct {
	server          *fakePostgres
	aborted, hasRow bool
}

var errAborted = errors.New("current transaction is aborted")

func (c *fakeConn) Prepare(string) (driver.Stmt, error) { return nil, errors.ErrUnsupported }
func (c *fakeConn) Close() error                        { return nil }
func (c *fakeConn) Begin() (driver.Tx, error)           { return c, nil }

func (c *fakeConn) Commit() (err error) {
	if c.aborted {
		err = errAborted
	}
	return errors.Join(err, c.Rollback())
}

func (c *fakeConn) Rollback() error {
	if c.hasRow {
		<-c.server.row
	}
	c.aborted, c.hasRow = false, false
	return nil
}

func (c *fakeConn) ExecContext(_ context.Context, query string, _ []driver.NamedValue) (driver.Result, error) {
	switch {
	case query == rollbackSQL:
		c.aborted = false
	case c.aborted:
		return nil, errAborted
	case strings.Contains(query, "client_connection_check_interval"):
		c.server.checks.Add(1)
		if c.server.refusesCheck {
			c.aborted = true
			return nil, errors.New("unrecognized configuration parameter")
		}
	case strings.HasPrefix(query, "UPDATE"):
		c.server.waiters.Add(1)
		c.server.row <- struct{}{}
		c.server.waiters.Add(-1)
		c.hasRow = true
	}
	return driver.RowsAffected(1), nil
}

type fencedCall func(ctx context.Context, work func(*sql.Tx) error) error

// forDoAndCheck runs test in virtual time, once for Guard.Do and once for Guard.Check. The function
// fenced runs work in a transaction that is fenced by that method.
func forDoAndCheck(t *testing.T, test func(t *testing.T, server *fakePostgres, g *Guard, fenced fencedCall)) {
	token := fence.Sequencer{Cell: "local", Epoch: 1, Path: "/a", Mode: fence.Exclusive, Generation: 1}
	for _, method := range []string{"Do", "Check"} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server, g := &fakePostgres{row: make(chan struct{}, 1)}, NewPostgres("local", "/a", time.Minute)
				db := sql.OpenDB(server)
				defer db.Close()
				g.rowSeenIn.Store(db)
				test(t, server, g, func(ctx context.Context, work func(*sql.Tx) error) error {
					if method == "Do" {
						return g.Do(ctx, db, token, work)
					}
					tx, err := db.BeginTx(ctx, nil)
					if err != nil {
						return err
					}
					defer tx.Rollback()
					if err := g.Check(ctx, tx, token); err != nil {
						return err
					}
					return errors.Join(work(tx), tx.Commit())
				})
			})
		})
	}
}

// Package sqlfence sends a lock holder's waiting transactions to the database one at a time, so
// that the next holder never queues behind a long backlog.
func TestOnlyOneGoroutinePerGuardWaitsForRowLock(t *testing.T) {
	// Each fenced transaction locks the row that stores the newest token. A Guard lets only one of
	// its goroutines wait for that row.
	forDoAndCheck(t, func(t *testing.T, server *fakePostgres, g *Guard, fenced fencedCall) {
		finish := make(chan struct{})
		work := func(*sql.Tx) error { <-finish; return nil }
		var workers sync.WaitGroup
		for range 12 {
			workers.Go(func() {
				if err := fenced(t.Context(), work); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if got := server.waiters.Load(); got != 1 {
			t.Errorf("%d transactions wait for the row, want 1", got)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := fenced(ctx, work); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a worker with a deadline: got %v, want DeadlineExceeded", err)
		}
		close(finish)
		workers.Wait()
		if got := len(g.turns.queues); got != 0 {
			t.Errorf("the Guard keeps %d queues, want 0", got)
		}
	})
}

// Package sqlfence still runs transactions on a PostgreSQL server that rejects the optional setting
// for detecting disconnected clients.
func TestGuardWorksIfPostgresRejectsConnectionCheckSetting(t *testing.T) {
	forDoAndCheck(t, func(t *testing.T, server *fakePostgres, _ *Guard, fenced fencedCall) {
		server.refusesCheck = true
		// After a rejection, client_connection_check_interval is sent again only after a pause.
		for want := int64(1); want <= 2; want++ {
			for range 3 {
				if err := fenced(t.Context(), func(*sql.Tx) error { return nil }); err != nil {
					t.Fatal(err)
				}
			}
			if got := server.checks.Load(); got != want {
				t.Errorf("the setting was sent %d times, want %d", got, want)
			}
			time.Sleep(clientCheckRetryPause)
		}
	})
}
