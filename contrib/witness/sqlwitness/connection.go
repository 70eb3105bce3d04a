package sqlwitness

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"time"
)

const (
	checkTimeout = 3 * time.Second // for a connection to show that it still works
	handOverWait = time.Second     // for the connection of another call, if no other is to be had
)

// pool has the connections of a register or a mirror.
type pool interface {
	// run calls statement with a connection, and again if that connection was closed before.
	run(ctx context.Context, statement func(*sql.Conn) error) error
	Close() error
}

// sharedPool is a pool that the program has passed in.
type sharedPool struct {
	db     *sql.DB
	server *server // nil for a witness
	// reservedConn, of capacity 1, holds the reserved connection, or nil if none is reserved. It is
	// empty while a call uses the connection.
	reservedConn chan *sql.Conn
}

func newSharedPool(db *sql.DB, s *server) *sharedPool {
	p := &sharedPool{db: db, server: s, reservedConn: make(chan *sql.Conn, 1)}
	p.reservedConn <- nil
	return p
}

// run uses the reserved connection. It borrows one instead if the pool is unlimited or has a single
// connection, or if another call is using the reserved connection and the pool has one to spare.
func (p *sharedPool) run(ctx context.Context, statement func(*sql.Conn) error) (err error) {
	stats := p.db.Stats()
	var conn *sql.Conn
	var reserves bool
	select {
	case conn, reserves = <-p.reservedConn:
	default:
		if isExhausted(stats) {
			select {
			case conn, reserves = <-p.reservedConn:
			case <-time.After(handOverWait):
			case <-ctx.Done():
			}
		}
	}
	defer func() {
		if conn != nil && (!reserves || stats.MaxOpenConnections < 2) {
			_ = conn.Close() // fails only if the connection was closed already
			conn = nil
		}
		if reserves {
			p.reservedConn <- conn
		}
	}()
	stop := context.AfterFunc(ctx, func() { // lib/pq does not return from a silent connection.
		if ctx.Err() == context.DeadlineExceeded {
			p.checkIdle()
		}
	})
	defer stop()
	for range stats.Idle + 2 {
		if conn == nil {
			if conn, err = p.db.Conn(ctx); err != nil {
				return err
			}
		}
		if err = statement(conn); !wasClosed(err) {
			break
		}
		_ = conn.Close()
		conn = nil
	}
	if err == nil || conn == nil {
		return err
	}
	// The server may have become a replica, or the program has left something in the session. But SQLite's
	// database can end with its connection, and a program with a single connection may rely on its session.
	stats = p.db.Stats()
	mayDrop := p.server.isRemote() && stats.MaxOpenConnections != 1 && ctx.Err() != context.Canceled
	switch {
	case reserves && isExhausted(stats) && (!mayDrop || p.server.check(conn)):
		return err // It stays reserved, because the pool could not supply another one.
	case mayDrop:
		go p.server.drop(conn)
	default:
		_ = conn.Close() // The pool knows when a connection is too old.
	}
	if conn = nil; stop() {
		p.checkIdle()
	}
	return err
}

func isExhausted(s sql.DBStats) bool {
	return s.MaxOpenConnections > 1 && s.InUse >= s.MaxOpenConnections
}

// checkIdle tries all idle connections at once. Otherwise each that is silent or read-only would cost a call.
func (p *sharedPool) checkIdle() {
	if !p.server.isRemote() {
		return
	}
	for range p.db.Stats().Idle {
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
			defer cancel()
			if conn, err := p.db.Conn(ctx); err == nil {
				if !p.server.check(conn) {
					discard(conn)
				}
				_ = conn.Close()
			}
		}()
	}
}

// wasClosed reports whether err says that the connection is closed, so that another one should be tried. lib/pq may have
// sent the statement, but a write has a condition that only one copy can meet.
func wasClosed(err error) bool {
	return errors.Is(err, driver.ErrBadConn) || errors.Is(err, sql.ErrConnDone)
}

// discard closes conn instead of giving it back to its pool.
func discard(conn *sql.Conn) { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }

func (p *sharedPool) Close() error {
	conn := <-p.reservedConn
	p.reservedConn <- nil
	if conn == nil {
		return nil
	}
	if err := conn.Close(); !errors.Is(err, sql.ErrConnDone) {
		return err
	}
	return nil
}

// Close gives the connection that the register keeps back to the pool. Call it after the node is
// closed, if the pool lives on. It waits for a call that uses the connection.
func (r *Register) Close() error { return r.pool.Close() }
