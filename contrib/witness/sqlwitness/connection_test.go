package sqlwitness

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// emptyDB is a fake database whose tables are empty. Real databases are tested in examples/sql.
type emptyDB struct {
	restarts int // a restart breaks all connections
}

func (d *emptyDB) Connect(context.Context) (driver.Conn, error) {
	return &emptyConn{db: d, restarts: d.restarts}, nil
}

func (d *emptyDB) Driver() driver.Driver { return nil }

// emptyConn is a connection to emptyDB. It also serves as the empty result of each query.
type emptyConn struct {
	driver.Conn
	db       *emptyDB
	restarts int
}

func (c *emptyConn) QueryContext(context.Context, string, []driver.NamedValue) (driver.Rows, error) {
	if c.restarts != c.db.restarts {
		return nil, driver.ErrBadConn
	}
	return c, nil
}

func (c *emptyConn) Close() error              { return nil }
func (c *emptyConn) Columns() []string         { return []string{"content", "version"} }
func (c *emptyConn) Next([]driver.Value) error { return io.EOF }

// takeAll takes as many connections as the pool allows, up to 10. It returns their number and a
// function that releases them.
func takeAll(t *testing.T, db *sql.DB) (n int, release func()) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	var taken []*sql.Conn
	for len(taken) < 10 {
		c, err := db.Conn(ctx)
		if err != nil {
			break
		}
		taken = append(taken, c)
	}
	return len(taken), func() {
		for _, c := range taken {
			c.Close()
		}
	}
}

// chubby's client for a SQL tie-breaker database reserves one connection from a shared pool of two
// or more, so that a busy application cannot block its queries.
func TestRegisterReservesOnePoolConnection(t *testing.T) {
	// The witness client reserves one connection of the pool for itself.
	//
	// The keys are pool limits (0 is unlimited), and the values are the connections that the
	// application gets. The client reserves nothing from a pool of one connection.
	for limit, left := range map[int]int{0: 10, 1: 1, 4: 3} {
		synctest.Test(t, func(t *testing.T) {
			server := new(emptyDB)
			db := sql.OpenDB(server)
			defer db.Close()
			db.SetMaxOpenConns(limit)
			db.SetMaxIdleConns(0)
			r, err := New(db, "orders")
			if err != nil {
				t.Fatal(err)
			}
			load := func(when string) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, _, err := r.Load(ctx); err != nil {
					t.Errorf("limit %d, %s: %v", limit, when, err)
				}
			}
			for range 2 {
				load("while the pool is idle")
				n, release := takeAll(t, db)
				if n != left {
					t.Errorf("limit %d: the program gets %d connections, want %d", limit, n, left)
				}
				if limit != 1 {
					load("while the program has all that it gets")
				}
				release()
				server.restarts++
			}
			if err := r.Close(); err != nil || db.Stats().InUse != 0 {
				t.Errorf("limit %d: Close = %v, and %d connections are in use", limit, err, db.Stats().InUse)
			}
		})
	}
}
