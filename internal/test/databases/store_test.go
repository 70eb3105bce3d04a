//go:build unix

package databases

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/chubbygo/chubby/fence"
)

const (
	lockPath = "/a"
	// longIdle is an idle timeout that never frees the row in a test, so only eviction can.
	longIdle = time.Hour

	insertSQL      = "INSERT INTO entries (path, who) VALUES ($1, $2)"
	largeResultSQL = "SELECT repeat('x', 200) FROM generate_series(1, 20000)" // more than the sockets buffer

	// These are options of a connection to PostgreSQL.
	unprepared    = "default_query_exec_mode=exec" // for PgBouncer
	oneConnection = "pool_max_conns=1"
	serializable  = "default_transaction_isolation=serializable"
)

var errUndo = errors.New("undo")

func newPath() string { return "/" + rand.Text() }

// token returns the token of the nth holder. A float64 cannot tell these generations apart.
func token(path string, n uint64) fence.Sequencer {
	return fence.Sequencer{Cell: "local", Epoch: 7, Path: path, Mode: fence.Exclusive, Generation: 1<<62 + n}
}

// bounded returns a context that ends a call which would otherwise hang.
func bounded(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// store is a database with the table entries, and the way by which clients reach it.
type store struct {
	*database
	socketDir string
}

func (s *server) createStore(t testing.TB) store {
	d := s.createDatabase(t)
	execAll(t, d.db, "CREATE TABLE entries (id SERIAL PRIMARY KEY, path VARCHAR(100), who VARCHAR(100), owner_id BIGINT)",
		"CREATE INDEX by_path ON entries (path)")
	if s.isPostgres() {
		execAll(t, d.db, "GRANT SELECT, INSERT, UPDATE ON chubby_fence TO PUBLIC", "GRANT ALL ON entries, entries_id_seq TO PUBLIC")
	}
	return store{d, cmp.Or(s.poolerDir, s.dir)}
}

func (s store) postgresSource(options string) string {
	return fmt.Sprintf("host=%s port=5432 sslmode=disable user=app dbname=%s %s", s.socketDir, s.name, options)
}

func (s store) openPool(t testing.TB, options string, changes ...func(*pgxpool.Config)) *pgxpool.Pool {
	config, err := pgxpool.ParseConfig(s.postgresSource(options))
	must(t, err)
	for _, change := range changes {
		change(config)
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	must(t, err)
	t.Cleanup(pool.Close)
	return pool
}

// openDB takes the same options as openPool. They apply only to PostgreSQL.
func (s store) openDB(t testing.TB, driver, options string) *sql.DB {
	if !s.isPostgres() {
		return s.open(t, s.socketDir, s.name, patient)
	}
	options, hasOne := strings.CutSuffix(options, oneConnection)
	if driver == "postgres" {
		options = strings.TrimPrefix(options, unprepared)
	}
	db, err := sql.Open(driver, s.postgresSource(options))
	must(t, err)
	t.Cleanup(func() { db.Close() })
	if hasOne {
		db.SetMaxOpenConns(1)
	}
	return db
}

func (s store) openDialector(t testing.TB, options string) gorm.Dialector {
	db := s.openDB(t, s.driver, options)
	if s.driver == "mysql" {
		return mysql.New(mysql.Config{Conn: db})
	}
	return postgres.New(postgres.Config{Conn: db}) // SQLite understands enough of this dialect
}

func (s store) openGORM(t testing.TB, options string, prepares bool) *gorm.DB {
	db, err := gorm.Open(s.openDialector(t, options), &gorm.Config{PrepareStmt: prepares, Logger: logger.Discard})
	must(t, err)
	return db
}

func (s store) checkEntries(t testing.TB, want int) {
	t.Helper()
	var got int
	must(t, s.db.QueryRow("SELECT count(*) FROM entries").Scan(&got))
	if got != want {
		t.Errorf("the table has %d entries, want %d", got, want)
	}
}

// These are conditions for awaitSessions.
const (
	waitsForRow     = "wait_event_type = 'Lock'"
	waitsForStandby = "wait_event = 'SyncRep'"
	pastEviction    = "xact_start < now() - interval '2 s'" // twice the time after which a Guard evicts
)

// awaitSessions waits until n sessions of PostgreSQL meet all conditions.
func (s store) awaitSessions(t testing.TB, n int, conditions ...string) {
	t.Helper()
	where := strings.Join(conditions, " AND ")
	waitFor(t, where, func() bool {
		var got int
		must(t, s.db.QueryRow("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND "+where).Scan(&got))
		return got >= n
	})
}
