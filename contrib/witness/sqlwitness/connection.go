package sqlwitness

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
)

// connection is a pool, or one connection of it.
type connection interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// run calls statement with the connection that the register keeps. It uses the pool if that has no limit
// or a single connection, or if another call has the kept one.
func (r *Register) run(ctx context.Context, statement func(connection) error) error {
	var conn *sql.Conn
	select {
	case conn = <-r.kept:
		defer func() { r.kept <- conn }()
	default:
		return statement(r.db)
	}
	for {
		fresh := conn == nil
		if fresh && r.db.Stats().MaxOpenConnections < 2 {
			return statement(r.db)
		}
		var err error
		if fresh {
			conn, err = r.db.Conn(ctx)
		}
		if err != nil {
			return err
		}
		err = statement(conn)
		// These two errors say that the connection is closed, and that the statement was not sent.
		closed := errors.Is(err, driver.ErrBadConn) || errors.Is(err, sql.ErrConnDone)
		// After any other error the server may have become a replica. The pool knows when a connection is
		// too old, so it gets this one back, unless it could give no other.
		pool := r.db.Stats()
		if closed || err != nil && pool.InUse < pool.MaxOpenConnections {
			_ = conn.Close() // an error means that it was closed already
			conn = nil
		}
		if !closed || fresh {
			return err
		}
	}
}

// Close gives the connection that the register keeps back to the pool. Call it after the node is closed,
// if the pool lives on. It waits for a call that uses the connection.
func (r *Register) Close() error {
	conn := <-r.kept
	r.kept <- nil
	if conn == nil {
		return nil
	}
	if err := conn.Close(); !errors.Is(err, sql.ErrConnDone) {
		return err
	}
	return nil
}
