package sqlfence

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/fence"
)

const fakeIdleTimeout = time.Second

var fakeToken = fence.Sequencer{Cell: "local", Epoch: 1, Path: "/a", Mode: fence.Exclusive, Generation: 1}

// fakePostgres has one row lock, and aborts a transaction in which a statement has failed or that
// was idle for fakeIdleTimeout. Tests change its plain fields only while no call is active.
type fakePostgres struct {
	db    *sql.DB
	guard *Guard

	roundTrip                                time.Duration
	refusesCheck, refusesBatch, refusesProbe bool
	diesAt                                   string        // a connection dies at a statement with this prefix
	deaths                                   atomic.Int64  // how many more connections die
	slowAt                                   string        // a statement with this prefix is delayed
	delay, commitDelay                       time.Duration // commitDelay passes after the row was freed
	lockTimeout                              time.Duration // 0 means an hour

	lacksRow atomic.Bool   // until the next INSERT
	row      chan struct{} // capacity 1; a send locks the row
	waiters  atomic.Int64  // transactions that wait for the row
	checks   atomic.Int64  // attempts to set client_connection_check_interval
}

func newFakePostgres(t *testing.T, guard *Guard) *fakePostgres {
	p := &fakePostgres{guard: guard, row: make(chan struct{}, 1)}
	p.db = sql.OpenDB(p)
	t.Cleanup(func() { p.db.Close() })
	return p
}

// withFakePostgres runs test in virtual time, and checks that the Guard keeps no queue afterwards.
func withFakePostgres(t *testing.T, test func(t *testing.T, server *fakePostgres)) {
	synctest.Test(t, func(t *testing.T) {
		guard := NewPostgres("local", "/a", fakeIdleTimeout)
		test(t, newFakePostgres(t, guard))
		if got := len(guard.turns.queues); got != 0 {
			t.Errorf("the Guard keeps %d queues, want 0", got)
		}
	})
}

// fencedCall is fakePostgres.do or fakePostgres.check.
type fencedCall func(ctx context.Context, work func(*sql.Tx) error) error

func (p *fakePostgres) do(ctx context.Context, work func(*sql.Tx) error) error {
	return p.guard.Do(ctx, p.db, fakeToken, work)
}

func (p *fakePostgres) check(ctx context.Context, work func(*sql.Tx) error) error {
	tx, err := p.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := p.guard.Check(ctx, tx, fakeToken); err != nil {
		return err
	}
	return errors.Join(work(tx), tx.Commit())
}

// workFor returns work that keeps its transaction active for d.
func workFor(d time.Duration) func(*sql.Tx) error {
	return func(tx *sql.Tx) (err error) {
		for end := time.Now().Add(d); err == nil && time.Now().Before(end); {
			time.Sleep(min(time.Until(end), fakeIdleTimeout/2))
			_, err = tx.Exec("INSERT")
		}
		return err
	}
}

func (p *fakePostgres) Connect(context.Context) (driver.Conn, error) {
	return &fakeConn{server: p}, nil
}
func (p *fakePostgres) Driver() driver.Driver { return nil }

type fakeConn struct {
	server *fakePostgres
	tx     fakeTx
}

type fakeTx struct {
	open, aborted, hasRow, hasTimeout bool
	savepoint                         *fakeTx
	idleSince                         time.Time
}

func (c *fakeConn) Prepare(string) (driver.Stmt, error) { return nil, errors.ErrUnsupported }
func (c *fakeConn) Begin() (driver.Tx, error)           { return nil, errors.ErrUnsupported }
func (c *fakeConn) Close() error                        { return nil }
func (c *fakeConn) Rollback() error                     { return c.send(context.Background(), "ROLLBACK") }

func (c *fakeConn) Commit() error {
	defer time.Sleep(c.server.commitDelay)
	defer c.endTx() // even if the commit fails
	return c.send(context.Background(), "COMMIT")
}

func (c *fakeConn) BeginTx(ctx context.Context, _ driver.TxOptions) (driver.Tx, error) {
	return c, c.send(ctx, "BEGIN")
}

func (c *fakeConn) ExecContext(ctx context.Context, query string, _ []driver.NamedValue) (driver.Result, error) {
	return driver.RowsAffected(1), c.send(ctx, query)
}

func (c *fakeConn) QueryContext(ctx context.Context, query string, _ []driver.NamedValue) (driver.Rows, error) {
	skips := strings.HasSuffix(query, "SKIP LOCKED") && len(c.server.row) > 0
	return &fakeRows{done: skips || c.server.lacksRow.Load()}, c.send(ctx, query)
}

// send makes one round trip.
func (c *fakeConn) send(ctx context.Context, query string) error {
	p := c.server
	if strings.HasPrefix(query, p.diesAt) && p.deaths.Add(-1) >= 0 {
		<-ctx.Done()
		return ctx.Err()
	}
	if p.delay > 0 && strings.HasPrefix(query, p.slowAt) {
		if !await(ctx, time.After(p.delay)) {
			return ctx.Err()
		}
		c.tx.idleSince = time.Now()
	}
	time.Sleep(p.roundTrip / 2)
	defer time.Sleep(p.roundTrip / 2)
	if c.tx.open && time.Since(c.tx.idleSince) >= fakeIdleTimeout || p.refusesBatch && strings.Contains(query, ";") {
		c.tx.aborted = true
	}
	for statement := range strings.SplitSeq(query, "; ") {
		if err := c.execute(ctx, statement); err != nil {
			c.tx.aborted = true
			return err
		}
	}
	c.tx.idleSince = time.Now()
	return nil
}

func (c *fakeConn) execute(ctx context.Context, statement string) error {
	switch {
	case statement == "ROLLBACK", statement == "COMMIT" && !c.tx.aborted:
		c.endTx()
	case statement == rollbackSQL && c.tx.savepoint != nil:
		c.tx = *c.tx.savepoint
	case c.tx.aborted:
		return errors.New("current transaction is aborted")
	case statement == "BEGIN":
		c.tx.open = true
	case statement == savepointSQL:
		saved := c.tx
		c.tx.savepoint = &saved
	case strings.Contains(statement, "idle_in_transaction_session_timeout"):
		c.tx.hasTimeout = true
	case strings.Contains(statement, "client_connection_check_interval"):
		c.server.checks.Add(1)
		if c.server.refusesCheck {
			return errors.New("unrecognized configuration parameter")
		}
	case strings.HasSuffix(statement, "SKIP LOCKED") && c.server.refusesProbe:
		return errors.New("syntax error")
	case strings.HasPrefix(statement, "INSERT"):
		c.server.lacksRow.Store(false)
	case strings.HasPrefix(statement, "UPDATE") && !c.tx.hasRow:
		return c.lockRow(ctx)
	}
	return nil
}

func (c *fakeConn) lockRow(ctx context.Context) error {
	if !c.tx.hasTimeout {
		return errors.New("the transaction locks the row without an idle timeout")
	}
	c.server.waiters.Add(1)
	defer c.server.waiters.Add(-1)
	select {
	case c.server.row <- struct{}{}:
		c.tx.hasRow = true
		return nil
	case <-time.After(cmp.Or(c.server.lockTimeout, time.Hour)):
		return errors.New("lock timeout")
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *fakeConn) endTx() {
	if c.tx.hasRow {
		<-c.server.row
	}
	c.tx = fakeTx{}
}

type fakeRows struct{ done bool }

func (r *fakeRows) Columns() []string { return []string{"epoch", "generation"} }
func (r *fakeRows) Close() error      { return nil }

func (r *fakeRows) Next(dest []driver.Value) error {
	if r.done {
		return io.EOF
	}
	r.done, dest[0], dest[1] = true, int64(1), int64(1)
	return nil
}
