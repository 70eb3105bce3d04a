package sqlwitness

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/contrib/witness/internal/sqlurl"
)

// faultyDB is a fake database whose connections can fall silent or become read-only. It takes every write.
// Real databases are tested in internal/test/databases.
type faultyDB struct {
	saveTime       time.Duration // of a write of the changes
	ignoresContext bool          // as lib/pq does on a silent connection
	testEnded      <-chan struct{}

	// A connection with a number up to these is silent, or read-only.
	lastSilent, lastReadOnly atomic.Int64
	isFull, refusesWrites    atomic.Bool
	opened, open, statements atomic.Int64
}

// newFaultyDB must be called in a bubble. The test's end waits for the idle connections, but closes no mirror.
func newFaultyDB(t *testing.T) *faultyDB {
	t.Cleanup(func() { time.Sleep(time.Minute) })
	return &faultyDB{testEnded: t.Context().Done()}
}

func (d *faultyDB) Driver() driver.Driver { return nil }

func (d *faultyDB) Connect(context.Context) (driver.Conn, error) {
	if time.Sleep(5 * time.Millisecond); d.isFull.Load() {
		return nil, errors.New("too many clients already")
	}
	d.open.Add(1)
	return &faultyConn{db: d, number: d.opened.Add(1)}, nil
}

func (d *faultyDB) silence() { d.lastSilent.Store(d.opened.Load()) }

// byURL returns a mirror with connections of its own.
func (d *faultyDB) byURL(t *testing.T) *Mirror {
	m, err := sqlurl.NewMirror(&sqlurl.Source{
		Name: "orders",
		Open: func() (*sql.DB, error) { return sql.OpenDB(d), nil },
		Hide: func(err error) error { return err },
	})
	if err != nil {
		t.Fatal(err)
	}
	return m.(*Mirror)
}

// byPool returns a mirror on the program's pool, which has had a busy moment.
func (d *faultyDB) byPool(t *testing.T, limit, idle int) (*Mirror, *sql.DB) {
	m, db := openMirror(t, d)
	db.SetMaxOpenConns(limit)
	db.SetMaxIdleConns(idle)
	_, release := takeAll(t, db)
	release()
	mustWrite(t, m, "head")
	return m, db
}

type faultyConn struct {
	driver.Conn
	db       *faultyDB
	number   int64
	isBroken bool
}

func (c *faultyConn) Close() error  { c.db.open.Add(-1); return nil }
func (c *faultyConn) IsValid() bool { return !c.isBroken }

func (c *faultyConn) Ping(ctx context.Context) error {
	if c.isBroken {
		return driver.ErrBadConn
	}
	time.Sleep(time.Millisecond)
	c.db.statements.Add(1)
	if c.isBroken = c.number <= c.db.lastSilent.Load(); c.isBroken {
		cancelled := ctx.Done()
		if c.db.ignoresContext {
			cancelled = nil
		}
		select {
		case <-cancelled:
		case <-c.db.testEnded:
		}
		return io.ErrUnexpectedEOF
	}
	if c.number <= c.db.lastReadOnly.Load() {
		return errors.New("the server is read-only")
	}
	return nil
}

func (c *faultyConn) QueryContext(ctx context.Context, _ string, _ []driver.NamedValue) (driver.Rows, error) {
	return new(zeroRow), c.Ping(ctx)
}

func (c *faultyConn) ExecContext(ctx context.Context, _ string, args []driver.NamedValue) (driver.Result, error) {
	if c.db.refusesWrites.Load() {
		return nil, errors.New("deadlock detected")
	}
	if strings.HasSuffix(args[2].Value.(string), ".changes") {
		time.Sleep(c.db.saveTime)
	}
	return driver.RowsAffected(1), c.Ping(ctx)
}

func write(t *testing.T, m *Mirror, name string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	return m.Swap(ctx, name, "V1", nil)
}

func mustWrite(t *testing.T, m *Mirror, name string) {
	t.Helper()
	if err := write(t, m, name); err != nil {
		t.Fatal(err)
	}
}

// imitateCell saves without a pause and renews every 3 s. It returns the calls, and the longest renewal.
func imitateCell(t *testing.T, m *Mirror, d time.Duration) (calls, failures int64, longest time.Duration) {
	var all sync.WaitGroup
	var made, failed atomic.Int64
	end := time.Now().Add(d)
	for name, pause := range map[string]time.Duration{"changes": 0, "head": 3 * time.Second} {
		all.Go(func() {
			for ; time.Now().Before(end); time.Sleep(pause) {
				began := time.Now()
				if made.Add(1); write(t, m, name) != nil {
					failed.Add(1)
				}
				if name == "head" {
					longest = max(longest, time.Since(began))
				}
			}
		})
	}
	all.Wait()
	return made.Load(), failed.Load(), longest
}

// With a URL, each call is one statement, no renewal waits for a save, and the connections end without Close.
func TestOwnPoolLetsRenewalPassSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newFaultyDB(t)
		d.saveTime = 700 * time.Millisecond
		m := d.byURL(t)
		mustWrite(t, m, "head")
		before := d.statements.Load()
		calls, failures, longest := imitateCell(t, m, 5*time.Minute)
		if got := d.statements.Load() - before; got != calls || failures > 0 || longest > 20*time.Millisecond {
			t.Errorf("%d calls took %d statements, %d failed, and a renewal took %v", calls, got, failures, longest)
		}
		if time.Sleep(idleTimeout + time.Second); d.opened.Load() > 20 || d.open.Load() != 0 {
			t.Errorf("%d connections were opened, and %d are still open", d.opened.Load(), d.open.Load())
		}
	})
}

// With a URL, saves and renewals take turns on the only connection that a full server has granted, however old it gets.
func TestOwnPoolOutlastsFullServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newFaultyDB(t)
		d.saveTime = 700 * time.Millisecond
		m := d.byURL(t)
		mustWrite(t, m, "head")
		d.isFull.Store(true)
		if calls, failures, _ := imitateCell(t, m, 3*connAgeMax); failures > 0 {
			t.Errorf("%d of %d calls failed", failures, calls)
		}
	})
}

// With a URL, a busy mirror leaves a former primary that still takes writes, and Close ends its connections at once.
func TestOwnPoolReplacesOldConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newFaultyDB(t)
		d.saveTime = 700 * time.Millisecond
		m := d.byURL(t)
		imitateCell(t, m, 10*time.Second)
		old := d.opened.Load()
		imitateCell(t, m, connAgeMax)
		d.lastReadOnly.Store(old)
		if _, failures, _ := imitateCell(t, m, 10*time.Second); failures > 0 {
			t.Errorf("%d calls have used an old connection", failures)
		}
		if err := m.Close(); err != nil || d.open.Load() != 0 {
			t.Errorf("Close = %v, and %d connections are open", err, d.open.Load())
		}
	})
}

// However many connections have become useless, they cost a mirror one call.
func TestMirrorDropsAllUselessConnectionsAtOnce(t *testing.T) {
	for fault, strike := range map[string]func(*faultyDB){
		"silent":                       (*faultyDB).silence,
		"silent, ignoring the context": func(d *faultyDB) { d.ignoresContext = true; d.silence() },
		"read-only":                    func(d *faultyDB) { d.lastReadOnly.Store(d.opened.Load()) },
	} {
		for _, how := range []string{"URL", "pool"} {
			t.Run(fault+"/"+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					d := newFaultyDB(t)
					d.saveTime = 700 * time.Millisecond
					m := d.byURL(t)
					if how == "pool" {
						m, _ = d.byPool(t, 0, 10)
					}
					imitateCell(t, m, 4*time.Second)
					strike(d)
					go func() { _ = write(t, m, "head") }() // On the program's pool, lib/pq does not return.
					time.Sleep(4 * time.Second)
					for range 3 {
						mustWrite(t, m, "head")
					}
				})
			})
		}
	}
}

// An error costs the program at most one connection, and none in a pool of one, whose session may matter.
func TestErrorLeavesProgramItsConnections(t *testing.T) {
	for limit, want := range map[int]int{0: 9, 1: 1} {
		synctest.Test(t, func(t *testing.T) {
			d := newFaultyDB(t)
			m, db := d.byPool(t, limit, 10)
			opened := d.opened.Load()
			d.refusesWrites.Store(true)
			err := write(t, m, "head")
			time.Sleep(time.Minute)
			if s := db.Stats(); err == nil || s.Idle < want || s.InUse > 0 || d.opened.Load() != opened {
				t.Errorf("limit %d: after the error %v the pool has %+v, want %d of its connections idle", limit, err, s, want)
			}
		})
	}
}

// An error does not hand the reserved connection to the program's requests, which may all wait for the cell.
func TestReservedConnectionOutlivesError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newFaultyDB(t)
		m, db := d.byPool(t, 3, 3)
		defer m.Close()
		for range 10 {
			go func() {
				if conn, err := db.Conn(t.Context()); err == nil {
					<-t.Context().Done()
					conn.Close()
				}
			}()
		}
		synctest.Wait()
		d.refusesWrites.Store(true)
		if write(t, m, "head") == nil {
			t.Fatal("the write has succeeded")
		}
		d.refusesWrites.Store(false)
		time.Sleep(time.Second)
		mustWrite(t, m, "head")
	})
}
