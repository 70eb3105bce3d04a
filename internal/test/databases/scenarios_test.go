//go:build unix

package databases

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
	"github.com/chubbygo/chubby/fence"
)

var long = flag.Bool("long", false, "run the tests that need PostgreSQL, PgBouncer, Pgpool-II and MariaDB")

func needServers(t *testing.T) {
	if !*long {
		t.Skip("needs -long")
	}
}

// scenarios has the promises of Guard.Do. If two of them conflict, the earlier group wins.
var scenarios = []struct {
	name        string
	needsServer bool // SQLite has neither a network nor an idle timeout
	run         func(*testing.T, *database)
}{
	// A former holder never commits after a newer one.
	{"handover under load", false, handOverUnderLoad},

	// Waiting takes few connections, and causes no errors.
	{"small pool", false, readFromSmallPool},
	{"many short transactions", false, writeContinuously},
	{"work outlasts lock timeout", false, outlastLockTimeout},
	{"row locked by another process", false, waitForOtherProcess},
	{"stalled server", true, stallServer},

	// A frozen holder blocks its successor for at most two idle timeouts.
	{"frozen holder", true, freezeHolder},
	{"disconnected in a long statement", true, disconnectInStatement},

	// A dead connection delays the other calls by seconds.
	{"dead before the row exists", true, killConnectionAt("SELECT EPOCH")},
	{"dead at begin", true, killConnectionAt("BEGIN|START TRANSACTION")},
	{"dead at the fence", true, killConnectionAt("UPDATE CHUBBY_FENCE")},
	{"dead at work", true, killConnectionAt("UPDATE LEDGER")},
	{"dead at commit", true, killConnectionAt("COMMIT")},
	{"two dead idle connections", true, killIdleConnections(2, 0)},
	{"dead pool", true, killIdleConnections(4, 4)},

	// Calls that time out do no lasting harm.
	{"timeouts behind a slow transaction", true, recoverFromTimeouts},
	{"timeouts of one caller", true, timeOutBehindOtherProcess(1)},
	{"timeouts of many callers", true, timeOutBehindOtherProcess(20)},
	{"timeout while the standby is missing", true, timeOutWithoutStandby},
}

// Guard.Do keeps its promises in each real database.
func TestDoKeepsPromisesInRealDatabases(t *testing.T) {
	needServers(t)
	for _, kind := range servers {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			s := kind.start(t)
			for _, scenario := range scenarios {
				if scenario.needsServer && s.admin == nil {
					continue
				}
				t.Run(scenario.name, func(t *testing.T) {
					t.Parallel()
					scenario.run(t, s.createDatabase(t))
				})
			}
		})
	}
}

func handOverUnderLoad(t *testing.T, d *database) {
	former, next := d.newHolder(t, 1, patient), d.newHolder(t, 2, patient)
	wait := startCallers(t, 8, func() error {
		for {
			replaced := next.commits.Load() > 0
			err := former.write(t.Context(), func() { time.Sleep(5 * time.Millisecond) })
			if errors.Is(err, fence.ErrStale) {
				return nil
			} else if err != nil || replaced {
				return fmt.Errorf("the former holder got %v, want ErrStale", err)
			}
		}
	})
	waitFor(t, "the former holder's writes", func() bool { return former.commits.Load() > 20 })
	must(t, next.write(t.Context(), nil))
	must(t, wait())
	d.checkLedger(t, former, next)
}

func readFromSmallPool(t *testing.T, d *database) {
	h := d.newHolder(t, 1, patient)
	h.db.SetMaxOpenConns(4) // the default of pgxpool on a small machine
	if d.driver == "pgx" {
		pool, err := pgxpool.New(t.Context(), d.source(d.dir, d.name, patient)+" pool_max_conns=4")
		must(t, err)
		h.db = stdlib.OpenDBFromPool(pool)
		t.Cleanup(func() { h.db.Close(); pool.Close() })
	}
	release := h.startBlockedWrites(t, 20)
	h.checkConnections(t, 2*time.Second)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	must(t, h.db.QueryRowContext(ctx, "SELECT writes FROM ledger").Scan(new(int)))
	must(t, release())
	d.checkLedger(t, h)
}

func writeContinuously(t *testing.T, d *database) {
	h := d.newHolder(t, 1, timeouts{idle: time.Minute, lock: time.Second})
	began := time.Now()
	must(t, startCallers(t, 8, func() (err error) {
		for err == nil && time.Since(began) < 4*time.Second {
			err = h.write(t.Context(), func() { time.Sleep(7 * time.Millisecond) })
		}
		return err
	})())
	d.checkLedger(t, h)
}

func outlastLockTimeout(t *testing.T, d *database) {
	h := d.newHolder(t, 1, timeouts{idle: time.Minute, lock: time.Second})
	release := h.startBlockedWrites(t, 8)
	h.checkConnections(t, 4*time.Second)
	must(t, release())
	d.checkLedger(t, h)
}

func waitForOtherProcess(t *testing.T, d *database) {
	former, next := d.newHolder(t, 1, patient), d.newHolder(t, 2, patient)
	release := former.startBlockedWrites(t, 1)
	wait := next.startWrites(t, 50, nil)
	next.checkConnections(t, 5*time.Second)
	must(t, errors.Join(release(), wait()))
	d.checkLedger(t, former, next)
}

func stallServer(t *testing.T, d *database) {
	h := d.newHolder(t, 1, patient)
	must(t, h.write(t.Context(), nil))
	before := h.proxy.accepted.Load()
	stalled, resume := context.WithCancel(t.Context())
	h.proxy.inject(func(int64, string) bool { <-stalled.Done(); return false })
	wait := h.startWrites(t, 200, nil)
	h.checkConnections(t, 10*time.Second)
	// A stalled server does not notice that a probe has closed its connection.
	if got := h.proxy.accepted.Load() - before; got > 8 {
		t.Errorf("the server got %d new connections, want at most 8", got)
	}
	resume()
	must(t, wait())
	d.checkLedger(t, h)
}

func freezeHolder(t *testing.T, d *database) {
	const idle = 6 * time.Second
	former, next := d.newHolder(t, 1, timeouts{idle: idle, lock: time.Minute}), d.newHolder(t, 2, patient)
	must(t, next.db.Ping())
	release := former.startBlockedWrites(t, 20)
	began := time.Now()
	former.checkConnections(t, idle/2)
	// To the server, a frozen process is one that sends nothing.
	frozen, resume := context.WithCancel(t.Context())
	defer resume()
	former.proxy.inject(func(int64, string) bool { <-frozen.Done(); return false })
	must(t, next.write(t.Context(), nil))
	// A third transaction would add a whole timeout, so most of that time is left for a busy machine.
	if got := time.Since(began); got > 3*idle-time.Second {
		t.Errorf("the successor waited for %v, want about %v", got, 2*idle)
	}
	resume()
	if release() == nil || former.commits.Load() > 0 {
		t.Error("the frozen holder has committed")
	}
	d.checkLedger(t, former, next)
}

func disconnectInStatement(t *testing.T, d *database) {
	if !d.isPostgres() {
		t.Skip("only PostgreSQL checks for its client during a statement")
	}
	former, next := d.newHolder(t, 1, patient), d.newHolder(t, 2, patient)
	release := former.startBlockedWrites(t, 1) // so the next call sends its settings together with the UPDATE
	startCallers(t, 1, func() error {
		return former.guard.Do(t.Context(), former.db, former.token, func(tx *sql.Tx) error {
			_, err := tx.Exec("SELECT pg_sleep(3600)")
			return err
		})
	})
	waitFor(t, "the second transaction", d.isWaitingFor("transactionid"))
	must(t, release())
	waitFor(t, "the long statement", d.isWaitingFor("PgSleep"))
	former.proxy.disconnect()
	must(t, next.write(t.Context(), nil))
}

func killConnectionAt(statement string) func(*testing.T, *database) {
	pattern := regexp.MustCompile(statement)
	return func(t *testing.T, d *database) {
		h := d.newHolder(t, 1, timeouts{idle: 5 * time.Second, lock: time.Minute})
		var died atomic.Bool
		h.proxy.inject(func(_ int64, request string) bool { return pattern.MatchString(request) && !died.Swap(true) })
		h.startWrites(t, 1, nil)
		waitFor(t, "the connection to die", died.Load)
		began := time.Now()
		must(t, h.startWrites(t, 20, nil)())
		if got := time.Since(began); got > 30*time.Second {
			t.Errorf("the other calls took %v, want a few seconds", got)
		}
	}
}

// killIdleConnections kills n connections of a pool that may open poolSize, or any number if that is 0.
func killIdleConnections(n, poolSize int) func(*testing.T, *database) {
	return func(t *testing.T, d *database) {
		h := d.newHolder(t, 1, patient)
		h.db.SetMaxOpenConns(poolSize)
		if poolSize > 0 && d.driver == "postgres" {
			h.db.SetMaxOpenConns(poolSize + 1) // lib/pq keeps dead connections, so the Guard needs a spare one
		}
		h.db.SetMaxIdleConns(n)
		conns := make([]*sql.Conn, n)
		for i := range conns {
			var err error
			conns[i], err = h.db.Conn(t.Context())
			must(t, err)
		}
		for _, conn := range conns {
			must(t, conn.Close())
		}
		h.proxy.inject(func(conn int64, _ string) bool { return conn <= int64(n) })
		wait := h.startWrites(t, 20, nil)
		waitFor(t, "the first write", func() bool { return h.commits.Load() > 0 })
		must(t, wait())
		d.checkLedger(t, h)
	}
}

func recoverFromTimeouts(t *testing.T, d *database) {
	const gap = 250 * time.Millisecond // even a busy machine serves calls at this rate
	h := d.newHolder(t, 1, patient)
	var connected sync.Map
	h.proxy.inject(func(conn int64, _ string) bool {
		if _, isOld := connected.LoadOrStore(conn, true); !isOld {
			time.Sleep(3 * gap) // as for TLS and a password
		}
		return false
	})
	release := h.startBlockedWrites(t, 1)
	var failures, successesInRow atomic.Int64
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	calls.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(gap) {
			calls.Go(func() {
				if h.writeWithin(t, 12*gap) == nil {
					successesInRow.Add(1)
				} else {
					failures.Add(1)
					successesInRow.Store(0)
				}
			})
		}
	})
	waitFor(t, "calls to time out", func() bool { return failures.Load() >= 5 })
	must(t, release())
	waitFor(t, "calls to succeed again", func() bool { return successesInRow.Load() >= 12 })
}

func timeOutBehindOtherProcess(callers int) func(*testing.T, *database) {
	return func(t *testing.T, d *database) {
		former, next := d.newHolder(t, 1, patient), d.newHolder(t, 2, patient)
		release := former.startBlockedWrites(t, 1)
		must(t, next.db.Ping())
		before := d.countSessions(t)
		must(t, startCallers(t, callers, func() error {
			for range 40 {
				if err := next.writeWithin(t, 100*time.Millisecond+rand.N(100*time.Millisecond)); err == nil {
					return errors.New("a call has succeeded while the row was locked")
				}
			}
			return nil
		})())
		if got := d.countSessions(t) - before; got > 8 {
			t.Errorf("the server has %d more connections, want at most 8", got)
		}
		must(t, release())
		must(t, next.write(t.Context(), nil))
		d.checkLedger(t, former, next)
	}
}

// timeOutWithoutStandby cancels writes that wait for a synchronous standby. PostgreSQL reports their
// success, although a failover would lose them.
func timeOutWithoutStandby(t *testing.T, d *database) {
	if !d.isPostgres() {
		t.Skip("only PostgreSQL is set up with a standby")
	}
	h := d.newHolder(t, 1, patient)
	must(t, h.write(t.Context(), nil)) // adds the row
	for _, statement := range []string{sqlwitness.Schema, "ALTER DATABASE " + d.name + " SET synchronous_commit = on"} {
		_, err := d.db.Exec(statement)
		must(t, err)
	}
	h = d.newHolder(t, 1, patient) // only new connections get the setting
	register, err := sqlwitness.New(h.db, "orders")
	must(t, err)
	defer register.Close()
	for name, write := range map[string]func(context.Context) error{
		"Do":   func(ctx context.Context) error { return h.write(ctx, nil) },
		"Swap": func(ctx context.Context) error { return register.Swap(ctx, "", []byte("value")) },
	} {
		ctx, cancel := context.WithCancel(t.Context())
		wait := startCallers(t, 1, func() error { return write(ctx) })
		waitFor(t, "the wait for the standby", d.isWaitingFor("SyncRep"))
		cancel()
		if wait() == nil {
			t.Errorf("%s reports a write as done that the standby lacks", name)
		}
		waitFor(t, "the cancellation", func() bool { return !d.isWaitingFor("SyncRep")() })
	}
}

// BenchmarkDo measures the rate of one-statement transactions from 16 callers, without fsync.
func BenchmarkDo(b *testing.B) {
	for _, kind := range servers {
		b.Run("db="+kind.name, func(b *testing.B) {
			s := kind.start(b)
			b.Run("rtt=0", func(b *testing.B) { measureRate(b, s.createDatabase(b), 0) })
			if s.admin != nil {
				b.Run("rtt=10ms", func(b *testing.B) { measureRate(b, s.createDatabase(b), 10*time.Millisecond) })
			}
		})
	}
}

func measureRate(b *testing.B, d *database, roundTrip time.Duration) {
	const callers = 16
	h := d.newHolder(b, 1, patient)
	if roundTrip == 0 {
		h.db = d.db
	} else {
		h.proxy.inject(func(int64, string) bool { time.Sleep(roundTrip); return false })
	}
	h.db.SetMaxIdleConns(callers)
	must(b, h.startWrites(b, callers, nil)())
	var started atomic.Int64
	b.ResetTimer()
	must(b, startCallers(b, callers, func() (err error) {
		for err == nil && started.Add(1) <= int64(b.N) {
			err = h.write(b.Context(), nil)
		}
		return err
	})())
	b.StopTimer()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "tx/s")
}
