package sqlwitness

import (
	"cmp"
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/contrib/witness/internal/sqlurl"
)

const (
	idleConnsMax   = 2                // one for the saves, and one for the head
	connectTimeout = 10 * time.Second // Connecting outlasts the call that has begun it, so the next call profits.
	idleTimeout    = 10 * time.Second // A replica that needs the mirror calls it every 3 s.
	connAgeMax     = time.Minute      // so that the mirror follows its address, even if the former server still writes
)

func init() {
	sqlurl.NewMirror = func(source *sqlurl.Source) (any, error) {
		m, err := NewMirror(nil, source.Name)
		if err == nil {
			m.description, m.server.ownsSessions, m.server.searchPath = source.Description, true, source.SearchPath
			m.base.pool = newOwnPool(source, m.server)
		}
		return m, err
	}
}

// ownPool has the connections of a mirror that was opened by its URL. One sql.DB would not do: it closes an old
// connection before it has a new one, which loses the place in a full server; it lets pgx ping before most
// statements; and its goroutine runs until somebody closes it.
//
// Nobody waits for the pool's goroutines, because lib/pq returns from a silent connection only when TCP gives
// up. With other drivers, each ends with its call, or within connectTimeout or checkTimeout.
type ownPool struct {
	source     *sqlurl.Source
	server     *server
	idle       chan *ownConn
	idleTimer  *time.Timer  // closes the idle connections
	open       atomic.Int64 // connections, idle or not
	generation atomic.Int64 // A connection of an earlier generation is closed after its call.
}

// ownConn is the only connection of its sql.DB, and never goes back there. One goroutine has it at a time.
type ownConn struct {
	*sql.Conn
	db         *sql.DB
	generation int64
	renewsAt   time.Time
}

func newOwnPool(source *sqlurl.Source, s *server) *ownPool {
	p := &ownPool{source: source, server: s, idle: make(chan *ownConn, idleConnsMax)}
	p.idleTimer = time.AfterFunc(idleTimeout, func() { p.takeIdle(p.disconnect) })
	return p
}

// run returns when ctx ends, even if statement does not.
func (p *ownPool) run(ctx context.Context, statement func(*sql.Conn) error) (err error) {
	for range idleConnsMax + 1 {
		var c *ownConn
		if c, err = p.take(ctx); err != nil {
			return err
		}
		done := make(chan error, 1)
		go func() {
			err := statement(c.Conn)
			if err == nil && ctx.Err() == nil { // The end of ctx can make a driver break the connection.
				p.put(c)
				done <- nil
				return
			}
			done <- err
			p.server.drop(c.Conn)
			p.disconnect(c)
		}()
		select {
		case err = <-done:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			p.takeIdle(func(c *ownConn) { go p.check(c) })
		}
		if !wasClosed(err) {
			break
		}
	}
	return err
}

// take returns an idle connection, or else whichever comes first: a new one, or that of another call.
func (p *ownPool) take(ctx context.Context) (*ownConn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	select {
	case c := <-p.idle:
		return c, nil
	default:
	}
	failed := make(chan error, 1)
	go func() {
		if c, err := p.connect(); err != nil {
			failed <- p.source.Hide(err)
		} else {
			p.put(c)
		}
	}()
	var err error
	var giveUp <-chan time.Time
	for {
		select {
		case c := <-p.idle:
			return c, nil
		case err = <-failed:
			if p.open.Load() == 0 {
				return nil, err
			}
			giveUp = time.After(handOverWait) // The server may be full, so the calls take turns.
		case <-giveUp:
			return nil, err
		case <-ctx.Done():
			return nil, cmp.Or(err, ctx.Err())
		}
	}
}

func (p *ownPool) connect() (*ownConn, error) {
	db, err := p.source.Open()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
	defer cancel()
	conn, err := db.Conn(ctx)
	if err != nil {
		_ = db.Close()
		return nil, err
	}
	p.open.Add(1)
	return &ownConn{conn, db, p.generation.Load(), time.Now().Add(connAgeMax)}, nil
}

func (p *ownPool) disconnect(c *ownConn) {
	_, _ = c.Close(), c.db.Close()
	p.open.Add(-1)
}

// put keeps c for the next call, if there is room.
func (p *ownPool) put(c *ownConn) {
	if c.generation != p.generation.Load() {
		p.disconnect(c)
		return
	}
	if time.Now().After(c.renewsAt) {
		c.renewsAt = time.Now().Add(connectTimeout)
		go p.renew()
	}
	select {
	case p.idle <- c:
		p.idleTimer.Reset(idleTimeout)
	default:
		p.disconnect(c)
	}
}

// renew replaces all connections by a new one. If it gets none, the old ones stay.
func (p *ownPool) renew() {
	if c, err := p.connect(); err == nil {
		c.generation = p.generation.Add(1)
		p.takeIdle(p.disconnect)
		p.put(c)
	}
}

// check keeps c unless it is silent or read-only. Meanwhile calls get new connections.
func (p *ownPool) check(c *ownConn) {
	if p.server.check(c.Conn) {
		p.put(c)
	} else {
		p.disconnect(c)
	}
}

// takeIdle passes the idle connections to use.
func (p *ownPool) takeIdle(use func(*ownConn)) {
	for range len(p.idle) {
		select {
		case c := <-p.idle:
			use(c)
		default:
		}
	}
}

// Close closes the connections now instead of after idleTimeout. A later call opens a new one.
func (p *ownPool) Close() error {
	p.generation.Add(1)
	p.takeIdle(p.disconnect)
	return nil
}
