package sqlwitness

import (
	"cmp"
	"context"
	"database/sql"
	"sync"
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
			m.description, m.server.ownsSessions = source.Description, true
			m.base.pool = &ownPool{source: source, server: m.server, idle: make(chan *ownConn, idleConnsMax)}
		}
		return m, err
	}
}

// ownPool has the connections of a mirror that was opened by its URL. Unlike an sql.DB, it closes an old connection
// only once a new one is open, which matters if the server is full. And it leaves nothing behind when the calls end.
type ownPool struct {
	source *sqlurl.Source
	server *server
	idle   chan *ownConn
	busy   atomic.Int64 // calls that have a connection

	mu struct {
		sync.Mutex
		timer    *time.Timer // closes the idle connections
		since    time.Time   // connections from before are not used again
		renewsAt time.Time
	}
}

// ownConn is the only connection of its sql.DB. It never goes back there, so the driver sends no pings.
type ownConn struct {
	*sql.Conn
	db       *sql.DB
	openedAt time.Time
}

func (c *ownConn) close() { _, _ = c.Conn.Close(), c.db.Close() }

// run returns when ctx ends, even if statement does not, as with lib/pq on a silent connection.
func (p *ownPool) run(ctx context.Context, statement func(*sql.Conn) error) (err error) {
	for range idleConnsMax + 1 {
		var c *ownConn
		if c, err = p.take(ctx); err != nil {
			break
		}
		p.busy.Add(1)
		done := make(chan error, 1)
		go func() {
			err := statement(c.Conn)
			if err == nil && ctx.Err() == nil {
				p.put(c)
			} else {
				defer c.close()
				defer p.server.drop(c.Conn)
			}
			done <- err
		}()
		select {
		case err = <-done:
		case <-ctx.Done():
			err = ctx.Err()
		}
		p.busy.Add(-1)
		if err != nil {
			p.checkIdle()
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
	for giveUp := (<-chan time.Time)(nil); ; {
		select {
		case c := <-p.idle:
			return c, nil
		case err = <-failed:
			if giveUp = time.After(handOverWait); p.busy.Load() == 0 && len(p.idle) == 0 {
				return nil, err
			}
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
	return &ownConn{conn, db, time.Now()}, nil
}

// put keeps c for the next call, if there is room.
func (p *ownPool) put(c *ownConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(c.openedAt) > connAgeMax && now.After(p.mu.renewsAt) && !c.openedAt.Before(p.mu.since) {
		p.mu.renewsAt = now.Add(connectTimeout)
		go p.renew()
	}
	if c.openedAt.Before(p.mu.since) || len(p.idle) == cap(p.idle) {
		go c.close()
		return
	}
	p.idle <- c
	if p.mu.timer == nil {
		p.mu.timer = time.AfterFunc(idleTimeout, func() { closeAll(p.takeIdle()) })
	}
	p.mu.timer.Reset(idleTimeout)
}

// renew replaces all connections by a new one. If it gets none, the old ones stay.
func (p *ownPool) renew() {
	if c, err := p.connect(); err == nil {
		p.mu.Lock()
		p.mu.since = c.openedAt
		p.mu.Unlock()
		old := p.takeIdle()
		p.put(c)
		closeAll(old)
	}
}

// checkIdle is like that of sharedPool. Meanwhile calls get new connections.
func (p *ownPool) checkIdle() {
	for _, c := range p.takeIdle() {
		go func() {
			if p.server.check(c.Conn) {
				p.put(c)
			} else {
				c.close()
			}
		}()
	}
}

func (p *ownPool) takeIdle() (all []*ownConn) {
	for {
		select {
		case c := <-p.idle:
			all = append(all, c)
		default:
			return all
		}
	}
}

func closeAll(conns []*ownConn) {
	for _, c := range conns {
		c.close()
	}
}

// Close closes the connections now instead of after idleTimeout. A later call opens a new one.
func (p *ownPool) Close() error {
	p.mu.Lock()
	p.mu.since = time.Now()
	p.mu.Unlock()
	closeAll(p.takeIdle())
	return nil
}
