//go:build unix

package databases

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	gormfence "github.com/chubbygo/chubby/contrib/gorm"
	pgxfence "github.com/chubbygo/chubby/contrib/pgx"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

const (
	manualPage  = "../../../docs/sql.md"
	witnessPage = "../../../contrib/witness/sqlwitness/sqlwitness.go"
	manualIdle  = 10 * time.Second
)

// manualSettings has the settings that the manual gives for PostgreSQL.
type manualSettings struct {
	source      string
	poolOptions string        // only for pgxpool
	deadline    time.Duration // of each call of Do
	lifetime    time.Duration // of a connection, in every kind of pool
}

// readManual returns the manual's settings for a database of the servers whose sockets are in dirs.
func readManual(t testing.TB, database string, dirs ...string) manualSettings {
	deadline, err := time.ParseDuration(findInFile(t, manualPage, `context\.WithTimeout\(ctx, (\d+)\*time\.Second\)`) + "s")
	must(t, err)
	lifetime, err := time.ParseDuration(findInFile(t, manualPage, `(?m)^pool_.*max_conn_lifetime=(\S+)`))
	must(t, err)
	return manualSettings{
		// If a connection string repeats a key, the last value counts.
		source: fmt.Sprintf("%s host=%s port=5432 dbname=%s user=app",
			findInFile(t, manualPage, `(?m)^(host=.*)`), strings.Join(dirs, ","), database),
		poolOptions: findInFile(t, manualPage, `(?m)^(pool_.*)`),
		deadline:    deadline,
		lifetime:    lifetime,
	}
}

// A replica runs work in a transaction that its guard has fenced with s.
type replica func(ctx context.Context, s fence.Sequencer, work func(query) error) error

func (r replica) send(ctx context.Context, s fence.Sequencer, statement string) error {
	return r(ctx, s, func(q query) error { return q(statement, func() {}) })
}

// libraries has each guard that can evict. The name pq stands for sqlfence with the driver lib/pq.
var libraries = []string{"sqlfence", "pgxfence", "gormfence", "pq"}

// openReplica returns a replica whose pool has idle connections, because each of them can delay the
// work after a failover.
func (m manualSettings) openReplica(t testing.TB, library, cell, path string) replica {
	switch guard := sqlfence.NewPostgresEvicting(cell, path, manualIdle); library {
	case "pgxfence":
		db, guard := m.openPool(t), pgxfence.New(cell, path, manualIdle)
		return func(ctx context.Context, s fence.Sequencer, work func(query) error) error {
			return guard.Do(ctx, db, s, func(db pgx.Tx) error { return work(queryBy(ctx, db.Query)) })
		}
	case "gormfence":
		db, err := gorm.Open(postgres.New(postgres.Config{Conn: m.openDB(t, "pgx")}), &gorm.Config{Logger: logger.Discard})
		must(t, err)
		return func(ctx context.Context, s fence.Sequencer, work func(query) error) error {
			return gormfence.New(guard).Do(ctx, db, s, func(db *gorm.DB) error {
				return work(queryBy(ctx, func(_ context.Context, s string, _ ...any) (*sql.Rows, error) { return db.Raw(s).Rows() }))
			})
		}
	default:
		db := m.openDB(t, map[string]string{"sqlfence": "pgx", "pq": "postgres"}[library])
		return func(ctx context.Context, s fence.Sequencer, work func(query) error) error {
			return guard.Do(ctx, db, s, func(db *sql.Tx) error { return work(queryBy(ctx, db.QueryContext)) })
		}
	}
}

func (m manualSettings) openDB(t testing.TB, driver string) *sql.DB {
	db, err := sql.Open(driver, m.source)
	must(t, err)
	t.Cleanup(func() { db.Close() })
	db.SetConnMaxLifetime(m.lifetime)
	for range 2 { // database/sql keeps two by default
		defer retry(t, db.Conn).Close()
	}
	return db
}

func (m manualSettings) openPool(t testing.TB) *pgxpool.Pool {
	db, err := pgxpool.New(t.Context(), m.source+" "+m.poolOptions)
	must(t, err)
	t.Cleanup(db.Close)
	for range 4 { // the default limit, on up to four cores
		defer retry(t, db.Acquire).Release()
	}
	return db
}

// retry repeats call until it succeeds, because a failover or a busy machine can make it time out.
func retry[T any](t testing.TB, call func(context.Context) (T, error)) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for ; ; time.Sleep(100 * time.Millisecond) {
		result, err := call(ctx)
		if err == nil {
			return result
		}
		if ctx.Err() != nil {
			t.Fatal("still failing after a minute:", err)
		}
	}
}
