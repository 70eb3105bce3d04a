//go:build unix

package databases

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

// database is the database of one scenario.
type database struct {
	*server
	name string
	db   *sql.DB // has no faults
}

func (s *server) createDatabase(t testing.TB) *database {
	d := &database{server: s, name: fmt.Sprint("test", s.databases.Add(1))}
	if s.admin != nil {
		_, err := s.admin.Exec("CREATE DATABASE " + d.name)
		must(t, err)
	}
	d.db = s.open(t, s.dir, d.name, patient)
	for _, statement := range []string{
		sqlfence.Schema, "CREATE TABLE ledger (writes BIGINT, writer BIGINT)", "INSERT INTO ledger VALUES (0, 0)",
	} {
		_, err := d.db.Exec(statement)
		must(t, err)
	}
	return d
}

// countSessions returns how many connections to the database the server has.
func (d *database) countSessions(t testing.TB) (n int) {
	query := "SELECT count(*) FROM information_schema.processlist WHERE db = '%s'"
	if d.isPostgres() {
		query = "SELECT count(*) FROM pg_stat_activity WHERE datname = '%s'"
	}
	must(t, d.admin.QueryRow(fmt.Sprintf(query, d.name)).Scan(&n))
	return n
}

// isWaitingFor returns a condition that holds while a session of PostgreSQL has this wait event.
func (d *database) isWaitingFor(event string) func() bool {
	const query = "SELECT 1 FROM pg_stat_activity WHERE datname = $1 AND wait_event = $2"
	return func() bool { return d.db.QueryRow(query, d.name, event).Scan(new(int)) == nil }
}

// holder is a process that holds the lock, or believes so.
type holder struct {
	db      *sql.DB
	proxy   *proxy // nil for SQLite
	guard   *sqlfence.Guard
	token   fence.Sequencer
	commits atomic.Int64

	connectionsMax int
}

func (d *database) newHolder(t testing.TB, generation uint64, limits timeouts) *holder {
	h := &holder{
		guard: sqlfence.New("test", "/payer"),
		token: fence.Sequencer{Cell: "test", Path: "/payer", Mode: fence.Exclusive, Epoch: 1, Generation: generation},
		// A Guard needs one connection for the work, one for the turn and one for probes.
		connectionsMax: 3,
	}
	if d.driver == "postgres" {
		h.connectionsMax = 5 // lib/pq keeps the connection of a probe that has timed out
	}
	if d.isPostgres() {
		h.guard = sqlfence.NewPostgres("test", "/payer", limits.idle)
	}
	dir := d.dir
	if d.admin != nil {
		h.proxy = startProxy(t, dir)
		dir = h.proxy.dir
	}
	h.db = d.open(t, dir, d.name, limits)
	return h
}

// write makes a fenced transaction of one statement, and calls beforeCommit unless that is nil.
func (h *holder) write(ctx context.Context, beforeCommit func()) error {
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()
	err := h.guard.Do(ctx, h.db, h.token, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, fmt.Sprint("UPDATE ledger SET writes = writes + 1, writer = ", h.token.Generation))
		if beforeCommit != nil {
			beforeCommit()
		}
		return err
	})
	if err == nil {
		h.commits.Add(1)
	}
	return err
}

// writeWithin is write with a timeout.
func (h *holder) writeWithin(t testing.TB, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return h.write(ctx, nil)
}

// startWrites starts n concurrent writes. wait returns the first error.
func (h *holder) startWrites(t testing.TB, n int, beforeCommit func()) (wait func() error) {
	return startCallers(t, n, func() error { return h.write(t.Context(), beforeCommit) })
}

func startCallers(t testing.TB, n int, call func() error) (wait func() error) {
	var callers sync.WaitGroup
	errs := make(chan error, n)
	for range n {
		callers.Go(func() {
			if err := call(); err != nil {
				errs <- err
			}
		})
	}
	t.Cleanup(callers.Wait)
	return func() error {
		callers.Wait()
		close(errs)
		return <-errs
	}
}

// startBlockedWrites starts n writes, and returns when the first has the row. They commit only after release.
func (h *holder) startBlockedWrites(t testing.TB, n int) (release func() error) {
	blocked, unblock := context.WithCancel(t.Context())
	var hasRow atomic.Bool
	wait := h.startWrites(t, n, func() { hasRow.Store(true); <-blocked.Done() })
	waitFor(t, "the first write", hasRow.Load)
	return func() error { unblock(); return wait() }
}

// checkConnections watches the pool for a while.
func (h *holder) checkConnections(t testing.TB, d time.Duration) {
	t.Helper()
	peak := 0
	for began := time.Now(); time.Since(began) < d; time.Sleep(20 * time.Millisecond) {
		peak = max(peak, h.db.Stats().InUse)
	}
	if peak > h.connectionsMax {
		t.Errorf("%d connections were in use, want at most %d", peak, h.connectionsMax)
	}
}

// checkLedger checks that each acknowledged write happened once, and that the last holder wrote last.
func (d *database) checkLedger(t testing.TB, holders ...*holder) {
	t.Helper()
	var got, want struct{ writes, writer int64 }
	for _, h := range holders {
		want.writes, want.writer = want.writes+h.commits.Load(), int64(h.token.Generation)
	}
	must(t, d.db.QueryRow("SELECT writes, writer FROM ledger").Scan(&got.writes, &got.writer))
	if got != want {
		t.Errorf("the ledger has %+v, want %+v", got, want)
	}
}
