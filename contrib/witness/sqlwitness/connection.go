package sqlwitness

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
)

// querier is a *sql.DB or a *sql.Conn.
type querier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// runStatement calls statement with the register's reserved connection. It uses the pool instead if
// the pool is unlimited or has a single connection, or if another call is using the reserved
// connection.
func (r *Register) runStatement(ctx context.Context, statement func(querier) error) error {
	var conn *sql.Conn
	select {
	case conn = <-r.reservedConn:
		defer func() { r.reservedConn <- conn }()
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
		// After any other error the server may have become a replica. So the connection goes back
		// to the pool, which knows when a connection is too old. It stays reserved only if the pool
		// could not supply another one.
		pool := r.db.Stats()
		if closed || err != nil && pool.InUse < pool.MaxOpenConnections {
			_ = conn.Close() // fails only if the connection was closed already
			conn = nil
		}
		if !closed || fresh {
			return err
		}
	}
}

// Close gives the connection that the register keeps back to the pool. Call it after the node is
// closed, if the pool lives on. It waits for a call that uses the connection.
func (r *Register) Close() error {
	conn := <-r.reservedConn
	r.reservedConn <- nil
	if conn == nil {
		return nil
	}
	if err := conn.Close(); !errors.Is(err, sql.ErrConnDone) {
		return err
	}
	return nil
}
