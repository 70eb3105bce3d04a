//go:build unix

package databases

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/chubbygo/chubby/fence"
)

var long = flag.Bool("long", false, "run the scenarios, which need PostgreSQL and MariaDB")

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
	{"dead pool", true, killPool},
}

// Guard.Do keeps its promises in each real database.
func TestDoKeepsPromisesInRealDatabases(t *testing.T) {
	if !*long {
		t.Skip("needs -long")
	}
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
	if d.driver != "pgx" {
		t.Skip("only PostgreSQL checks for its client during a statement")
	}
	isWaitingFor := func(event string) func() bool {
		return func() bool {
			return d.db.QueryRow("SELECT 1 FROM pg_stat_activity WHERE datname = $1 AND wait_event = $2", d.name, event).Scan(new(int)) == nil
		}
	}
	former, next := d.newHolder(t, 1, patient), d.newHolder(t, 2, patient)
	release := former.startBlockedWrites(t, 1) // so the next call sends its settings together with the UPDATE
	startCallers(t, 1, func() error {
		return former.guard.Do(t.Context(), former.db, former.token, func(tx *sql.Tx) error {
			_, err := tx.Exec("SELECT pg_sleep(3600)")
			return err
		})
	})
	waitFor(t, "the second transaction", isWaitingFor("transactionid"))
	must(t, release())
	waitFor(t, "the long statement", isWaitingFor("PgSleep"))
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

func killPool(t *testing.T, d *database) {
	h := d.newHolder(t, 1, patient)
	conns := make([]*sql.Conn, 4)
	h.db.SetMaxOpenConns(len(conns))
	h.db.SetMaxIdleConns(len(conns))
	for i := range conns {
		var err error
		conns[i], err = h.db.Conn(t.Context())
		must(t, err)
	}
	for _, conn := range conns {
		must(t, conn.Close())
	}
	h.proxy.inject(func(conn int64, _ string) bool { return conn <= int64(len(conns)) })
	wait := h.startWrites(t, 20, nil)
	waitFor(t, "the first write", func() bool { return h.commits.Load() > 0 })
	must(t, wait())
	d.checkLedger(t, h)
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
