// Package fakesql has a database server and its driver for tests in virtual time. The server knows
// just enough SQL for sqlfence and sqlwitness. Real databases are tested in internal/test/databases.
package fakesql

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Server has one row lock, which each UPDATE in a transaction takes. Like PostgreSQL, it aborts a
// transaction in which a statement has failed. Like pgx and go-sql-driver, its driver closes a
// connection whose statement is cancelled. Tests change the plain fields only while no call is active.
type Server struct {
	DB *sql.DB

	RoundTrip, ConnectTime time.Duration
	SlowAt                 string        // a statement with this prefix is delayed
	Delay, CommitDelay     time.Duration // CommitDelay passes after the row was freed
	LockTimeout            time.Duration // 0 means an hour
	// IdleTimeout, unless it is 0, aborts a transaction that was idle for so long. The server then
	// also refuses the row to a transaction that has not set an idle timeout.
	IdleTimeout time.Duration

	RefusesCheck, RefusesBatch, RefusesProbe bool
	// KeepsWaiters makes a cancelled statement wait on for the row in the server, as in MySQL.
	KeepsWaiters bool
	// IgnoresContext makes a statement on a dead connection hang until the test ends, as in lib/pq.
	IgnoresContext bool
	// LacksStandby makes a commit wait for a synchronous standby until it is cancelled. It then
	// succeeds, as with lib/pq and PostgreSQL.
	LacksStandby bool

	DiesAt   string       // a connection dies at a statement with this prefix
	Deaths   atomic.Int64 // how many more connections die
	LacksRow atomic.Bool  // until the next INSERT

	Waiters atomic.Int64 // statements that wait for the row, including those whose client has gone
	Checks  atomic.Int64 // attempts to set client_connection_check_interval

	testEnded <-chan struct{}
	row       chan struct{} // capacity 1; a send locks the row
	orphans   sync.WaitGroup

	generation   atomic.Int64 // the last one that was committed to the row
	cuts         atomic.Int64 // calls of CutConnections
	stalledUntil atomic.Pointer[time.Time]
}

// New returns a Server that stops when the test ends.
func New(t *testing.T) *Server {
	s := &Server{testEnded: t.Context().Done(), row: make(chan struct{}, 1)}
	s.generation.Store(1)
	s.DB = sql.OpenDB(s)
	t.Cleanup(func() { s.DB.Close(); s.orphans.Wait() })
	return s
}

// CutConnections makes the connections that are open or opening die at their next statement, as
// after a failover. With IgnoresContext an open transaction may finish first: database/sql would wait
// for its statement on a mutex, which stops virtual time.
func (s *Server) CutConnections() { s.cuts.Add(1) }

// Stall holds all statements back for d. It returns at once.
func (s *Server) Stall(d time.Duration) {
	until := time.Now().Add(d)
	s.stalledUntil.Store(&until)
}

// Connect implements driver.Connector.
func (s *Server) Connect(ctx context.Context) (driver.Conn, error) {
	c := &conn{server: s, cuts: s.cuts.Load()}
	if err := sleep(ctx, s.ConnectTime); err != nil {
		return nil, err
	}
	return c, nil
}

// Driver implements driver.Connector.
func (s *Server) Driver() driver.Driver { return nil }

// lockRow waits for the row, and returns with it unless there is an error.
func (s *Server) lockRow(ctx context.Context) error {
	s.Waiters.Add(1)
	defer s.Waiters.Add(-1)
	select {
	case s.row <- struct{}{}:
		return nil
	case <-time.After(cmp.Or(s.LockTimeout, time.Hour)):
		return errors.New("lock timeout")
	case <-ctx.Done():
		return ctx.Err()
	}
}

type conn struct {
	server *Server
	cuts   int64 // those of the server when the connection was opened
	broken bool
	tx     transaction
}

type transaction struct {
	ctx                         context.Context // that of BEGIN; nil outside a transaction
	aborted, hasRow, hasTimeout bool
	generation                  int64 // what the transaction has tried to write to the row, or 0
	isStale                     bool  // the row has a newer generation, so the UPDATE has changed nothing
	savepoint                   *transaction
	idleSince                   time.Time
}

func (c *conn) Prepare(string) (driver.Stmt, error) { return nil, errors.ErrUnsupported }
func (c *conn) Begin() (driver.Tx, error)           { return nil, errors.ErrUnsupported }
func (c *conn) Close() error                        { c.endTx(); return nil }
func (c *conn) IsValid() bool                       { return !c.broken }

func (c *conn) Rollback() error {
	defer c.endTx()
	return c.send(c.tx.ctx, "ROLLBACK")
}

func (c *conn) Commit() error {
	defer time.Sleep(c.server.CommitDelay)
	defer c.endTx() // even if the commit fails
	if c.server.LacksStandby {
		<-c.tx.ctx.Done()
		return nil
	}
	return c.send(c.tx.ctx, "COMMIT")
}

func (c *conn) BeginTx(ctx context.Context, _ driver.TxOptions) (driver.Tx, error) {
	return c, c.send(ctx, "BEGIN")
}

func (c *conn) ExecContext(ctx context.Context, query string, _ []driver.NamedValue) (driver.Result, error) {
	if c.server.LacksStandby && c.tx.ctx == nil {
		<-ctx.Done()
		return driver.RowsAffected(1), nil
	}
	err := c.send(ctx, query)
	if c.tx.isStale {
		return driver.RowsAffected(0), err
	}
	return driver.RowsAffected(1), err
}

func (c *conn) QueryContext(ctx context.Context, query string, _ []driver.NamedValue) (driver.Rows, error) {
	skips := strings.HasSuffix(query, "SKIP LOCKED") && len(c.server.row) > 0
	result := &rows{done: skips || c.server.LacksRow.Load(), generation: c.server.generation.Load()}
	return result, c.send(ctx, query)
}

// send makes one round trip.
func (c *conn) send(ctx context.Context, query string) (err error) {
	s := c.server
	if c.broken {
		return driver.ErrBadConn
	}
	defer func() { c.broken = err != nil && ctx.Err() != nil }()
	isCut := c.cuts != s.cuts.Load() && (c.tx.ctx == nil || !s.IgnoresContext)
	if isCut || strings.HasPrefix(query, s.DiesAt) && s.Deaths.Add(-1) >= 0 {
		if s.IgnoresContext {
			<-s.testEnded
			return io.ErrUnexpectedEOF
		}
		select {
		case <-ctx.Done():
		case <-s.testEnded:
		}
		return cmp.Or(ctx.Err(), io.ErrUnexpectedEOF)
	}
	if until := s.stalledUntil.Load(); until != nil {
		if err := sleep(ctx, time.Until(*until)); err != nil {
			return err
		}
	}
	if s.Delay > 0 && strings.HasPrefix(query, s.SlowAt) {
		if err := sleep(ctx, s.Delay); err != nil {
			return err
		}
		c.tx.idleSince = time.Now()
	}
	if err := sleep(ctx, s.RoundTrip/2); err != nil {
		return err
	}
	wasIdle := c.tx.ctx != nil && s.IdleTimeout > 0 && time.Since(c.tx.idleSince) >= s.IdleTimeout
	if wasIdle || s.RefusesBatch && strings.Contains(query, ";") {
		c.tx.aborted = true
	}
	for statement := range strings.SplitSeq(query, "; ") {
		if err = c.execute(ctx, statement); err != nil {
			c.tx.aborted = true
			break
		}
	}
	c.tx.idleSince = time.Now()
	return cmp.Or(sleep(ctx, s.RoundTrip/2), err)
}

func (c *conn) execute(ctx context.Context, statement string) error {
	switch {
	case statement == "ROLLBACK":
		c.endTx()
	case statement == "COMMIT" && !c.tx.aborted:
		if c.tx.generation > 0 && !c.tx.isStale {
			c.server.generation.Store(c.tx.generation)
		}
		c.endTx()
	case strings.HasPrefix(statement, "ROLLBACK TO") && c.tx.savepoint != nil:
		c.tx = *c.tx.savepoint
	case c.tx.aborted:
		return errors.New("current transaction is aborted")
	case statement == "BEGIN":
		c.tx.ctx = ctx
	case strings.HasPrefix(statement, "SAVEPOINT"):
		saved := c.tx
		c.tx.savepoint = &saved
	case strings.Contains(statement, "idle_in_transaction_session_timeout"):
		c.tx.hasTimeout = true
	case strings.Contains(statement, "client_connection_check_interval"):
		c.server.Checks.Add(1)
		if c.server.RefusesCheck {
			return errors.New("unrecognized configuration parameter")
		}
	case strings.HasSuffix(statement, "SKIP LOCKED") && c.server.RefusesProbe:
		return errors.New("syntax error")
	case strings.HasPrefix(statement, "INSERT"):
		c.server.LacksRow.Store(false)
	case strings.HasPrefix(statement, "UPDATE") && c.tx.ctx != nil && !c.tx.hasRow:
		if err := c.lockRow(ctx); err != nil {
			return err
		}
		return c.compareGeneration(statement)
	}
	return nil
}

// compareGeneration evaluates the condition of sqlfence's UPDATE. It ignores epochs.
func (c *conn) compareGeneration(statement string) (err error) {
	if _, number, ok := strings.Cut(statement, "generation <= "); ok {
		c.tx.generation, err = strconv.ParseInt(strings.TrimSuffix(number, ")"), 10, 64)
		c.tx.isStale = c.tx.generation < c.server.generation.Load()
	}
	return err
}

func (c *conn) lockRow(ctx context.Context) error {
	s := c.server
	if s.IdleTimeout > 0 && !c.tx.hasTimeout {
		return errors.New("the transaction locks the row without an idle timeout")
	}
	err := s.lockRow(ctx)
	c.tx.hasRow = err == nil
	if err != nil && ctx.Err() != nil && s.KeepsWaiters {
		s.orphans.Go(func() {
			if s.lockRow(context.Background()) == nil {
				<-s.row
			}
		})
	}
	return err
}

func (c *conn) endTx() {
	if c.tx.hasRow {
		<-c.server.row
	}
	c.tx = transaction{}
}

// rows is the row of a lock, with epoch 1, or nothing.
type rows struct {
	done       bool
	generation int64
}

func (r *rows) Columns() []string { return []string{"epoch", "generation"} }
func (r *rows) Close() error      { return nil }

func (r *rows) Next(dest []driver.Value) error {
	if r.done {
		return io.EOF
	}
	r.done, dest[0], dest[1] = true, int64(1), r.generation
	return nil
}

// sleep waits for d, unless ctx ends first.
func sleep(ctx context.Context, d time.Duration) error {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}
