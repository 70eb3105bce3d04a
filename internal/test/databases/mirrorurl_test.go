//go:build unix

package databases

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
	"github.com/chubbygo/chubby/contrib/witness/witnesstest"
)

// createMirrorTable returns a new database in which the user app can keep a mirror.
func (s *server) createMirrorTable(t testing.TB) *database {
	d := s.createDatabase(t)
	execAll(t, d.db, sqlwitness.Schema)
	if s.isPostgres() {
		execAll(t, d.db, mirrorGrant)
	}
	return d
}

// mirrorURL returns the URL, without a mirror's name, that reaches d through the socket in dir.
func (d *database) mirrorURL(dir string) string {
	if d.isPostgres() {
		return "postgres://app@/" + d.name + "?port=5432&host=" + dir
	}
	return "mysql://root@localhost/" + d.name + "?ssl-mode=DISABLED&socket=" + filepath.Join(dir, socketName)
}

func (d *database) openByURL(t testing.TB, dir string) witness.Mirror {
	return openURL(t, d.mirrorURL(dir))
}

func openURL(t testing.TB, url string) witness.Mirror {
	m, err := witness.OpenMirror(url + "#orders")
	must(t, err)
	t.Cleanup(func() { m.(io.Closer).Close() })
	return m
}

// overwrite replaces a value within the time that a cell allows.
func overwrite(ctx context.Context, m witness.Mirror, name, value string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_, version, err := m.Load(ctx, name)
	if err != nil {
		return err
	}
	return m.Swap(ctx, name, version, []byte(value))
}

func wantHead(t *testing.T, m witness.Mirror, want string) {
	t.Helper()
	if got, _, err := m.Load(bounded(t), "head"); string(got) != want {
		t.Errorf("the head has %q and the error %v, want %q", got, err, want)
	}
}

// In every server, a mirror with a URL passes the test for mirrors, and needs one round trip for a save.
func TestMirrorURLInEveryServer(t *testing.T) {
	needServers(t)
	t.Parallel()
	for name, start := range map[string]func(testing.TB) *server{"PostgreSQL": startPostgresForPgx, "MariaDB": startMariaDB, "MySQL": startMySQL} {
		t.Run(name, func(t *testing.T) {
			s := start(t)
			t.Run("conformance", func(t *testing.T) {
				d := s.createMirrorTable(t)
				witnesstest.TestMirror(t, func() witnesstest.Mirror { return d.openByURL(t, s.dir) }, 1<<20, aboveEveryLimit)
			})
			t.Run("round trips", func(t *testing.T) {
				d := s.createMirrorTable(t)
				r := startRelay(t, store{d, s.dir}, pause)
				m := d.openByURL(t, r.store.socketDir)
				must(t, overwrite(t.Context(), m, "changes", "first"))
				before := r.trips.Load()
				time.Sleep(1500 * time.Millisecond) // In an sql.DB, pgx pings after a second.
				must(t, overwrite(t.Context(), m, "changes", "second"))
				if got := r.trips.Load() - before; got != 2 {
					t.Errorf("a Load and a Swap took %d round trips, want 2", got)
				}
			})
			t.Run("no table", func(t *testing.T) {
				d := s.createDatabase(t)
				err := overwrite(t.Context(), d.openByURL(t, s.dir), "head", "lost")
				wantText(t, err, "CREATE TABLE")
				execAll(t, d.db, err.Error()[strings.Index(err.Error(), "CREATE TABLE"):])
			})
			t.Run("silent connections", func(t *testing.T) { testSilenceCostsOneCall(t, s.createMirrorTable(t)) })
		})
	}
}

// Both connections of a mirror fall silent, and only one call fails.
func testSilenceCostsOneCall(t *testing.T, d *database) {
	p := startProxy(t, d.dir)
	m := d.openByURL(t, p.dir)
	must(t, overwrite(t.Context(), m, "changes", "first"))
	d.passWaitingSave(t, m)
	last := p.accepted.Load()
	p.inject(func(conn int64, _ string) bool { return conn <= last })
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	wantErr(t, overwrite(ctx, m, "head", "lost"), context.DeadlineExceeded)
	must(t, overwrite(t.Context(), m, "head", "second"))
}

// passWaitingSave writes the head while a write of the changes waits for its row.
func (d *database) passWaitingSave(t *testing.T, m witness.Mirror) {
	tx, err := d.db.Begin()
	must(t, err)
	defer tx.Rollback()
	_, err = tx.Exec("UPDATE chubby_witness SET content = '' WHERE name = 'orders.changes'")
	must(t, err)
	saved := make(chan error, 1)
	go func() { saved <- overwrite(t.Context(), m, "changes", "waited") }()
	waiting := "information_schema.processlist WHERE info LIKE 'UPDATE%'"
	if d.isPostgres() {
		waiting = "pg_stat_activity WHERE " + waitsForRow
	}
	waitFor(t, "the save to wait", func() bool { return countRows(t, d.db, waiting) > 0 })
	must(t, errors.Join(overwrite(t.Context(), m, "head", "passed"), tx.Rollback(), <-saved))
}

// Behind PgBouncer a URL needs no setting, although the next replica gets the same session in the server.
func TestMirrorURLBehindPgBouncer(t *testing.T) {
	needServers(t)
	t.Parallel()
	s := startPostgresForPgx(t)
	d, pooler := s.createMirrorTable(t), s.startPooler(t, s.dir, "default_pool_size = 1\nignore_startup_parameters = lock_timeout")
	for _, replica := range []string{"first", "second"} {
		m := d.openByURL(t, pooler.dir)
		must(t, overwrite(t.Context(), m, "head", replica))
		wantHead(t, m, replica)
	}
}

// A mirror stays with its table, and so starts no second cell, when a request leaves its tenant in the session.
func TestMirrorIgnoresTenantsTable(t *testing.T) {
	needServers(t)
	t.Parallel()
	s := startPostgresForPgx(t)
	pooler := s.startPooler(t, s.dir, "default_pool_size = 1\nignore_startup_parameters = lock_timeout")
	execAll(t, s.admin, "CREATE ROLE tenant ROLE app")
	for _, request := range []string{"SET search_path TO tenant, public", "SET ROLE tenant"} {
		t.Run(request, func(t *testing.T) {
			d := s.createMirrorTable(t)
			execAll(t, d.db, "CREATE SCHEMA AUTHORIZATION tenant", "CREATE TABLE tenant.chubby_witness (LIKE chubby_witness INCLUDING ALL)",
				"GRANT ALL ON chubby_witness, tenant.chubby_witness TO tenant")
			must(t, overwrite(t.Context(), d.openByURL(t, s.dir), "head", "first"))

			execAll(t, pooler.open(t, pooler.dir, d.name, patient), request)
			wantHead(t, d.openByURL(t, pooler.dir), "first")

			db := store{d, s.dir}.openDB(t, "pgx", "")
			db.SetMaxOpenConns(1)
			running := newMirror(t, db)
			wantHead(t, running, "first")
			execAll(t, db, request)
			wantHead(t, running, "first")
			_, _, err := newMirror(t, db).Load(bounded(t), "head")
			wantText(t, err, "a second cell could begin here")
		})
	}
}

// If the pooler chooses the schema, as with connect_query, a URL starts no second cell, and can name the schema.
func TestMirrorURLFindsSchemaBehindPgBouncer(t *testing.T) {
	needServers(t)
	t.Parallel()
	s := startPostgresForPgx(t)
	d, pooler := s.createMirrorTable(t), s.startPooler(t, s.dir, "default_pool_size = 1\nignore_startup_parameters = lock_timeout")
	execAll(t, d.db, "CREATE SCHEMA prod", "CREATE TABLE prod.chubby_witness (LIKE chubby_witness INCLUDING ALL)",
		"GRANT USAGE ON SCHEMA prod TO app", "GRANT ALL ON prod.chubby_witness TO app")
	url := "postgres://app@/" + d.name + "?port=5432&search_path=prod&host="
	must(t, overwrite(t.Context(), openURL(t, url+s.dir), "head", "first"))
	wantHead(t, openURL(t, url+pooler.dir), "first")

	execAll(t, pooler.open(t, pooler.dir, d.name, patient), "SET search_path TO prod")
	_, _, err := d.openByURL(t, pooler.dir).Load(bounded(t), "head")
	wantText(t, err, "add search_path")
}

// A mirror with a URL keeps its connection while the service's own queries take all others.
func TestMirrorURLOutlastsFullServer(t *testing.T) {
	needServers(t)
	t.Parallel()
	s := startPostgresForPgx(t)
	d := s.createMirrorTable(t)
	execAll(t, s.admin, "ALTER ROLE app CONNECTION LIMIT 3")
	m := d.openByURL(t, s.dir)
	must(t, overwrite(t.Context(), m, "head", "first"))
	service := store{d, s.dir}.openDB(t, "pgx", "")
	waitFor(t, "the server to be full", func() bool {
		_, err := service.BeginTx(t.Context(), nil)
		return hasSQLState(err, "53300")
	})
	writeOften := func(name string) (err error) {
		for i := 0; i < 20 && err == nil; i++ {
			err = overwrite(t.Context(), m, name, "next")
		}
		return err
	}
	saved := make(chan error)
	go func() { saved <- writeOften("changes") }()
	must(t, errors.Join(writeOften("head"), <-saved))
}

// After a switchover, a mirror refuses to read from the former primary, and leaves it once the address has moved.
func TestMirrorLeavesFormerPrimary(t *testing.T) {
	needServers(t)
	t.Parallel()
	former := startPostgresForPgx(t)
	byURL, byPool := former.createMirrorTable(t), former.createMirrorTable(t)
	next := former.startStandby(t, former.dir)
	address := filepath.Join(makeDir(t), "primary")
	moveAddress(t, address, former)
	pool := store{byPool, address}.openDB(t, "pgx", "")
	mirrors := []witness.Mirror{byURL.openByURL(t, address), newMirror(t, pool)}
	for _, m := range mirrors {
		must(t, overwrite(t.Context(), m, "head", "old"))
	}

	switchOver(t, former, next)
	for _, m := range mirrors {
		waitFor(t, "the mirror to refuse the standby", func() bool {
			_, _, err := m.Load(bounded(t), "head")
			if err == nil {
				t.Fatal("a mirror that has written reads from a standby")
			}
			return strings.Contains(err.Error(), "read-only")
		})
	}
	wantHead(t, byURL.openByURL(t, address), "old") // A backup may read a standby.
	fillPool(t, pool)
	moveAddress(t, address, next)
	for _, m := range mirrors {
		waitFor(t, "a write to the new primary", func() bool { return overwrite(t.Context(), m, "head", "new") == nil })
	}
}

// fillPool leaves ten idle connections in db.
func fillPool(t *testing.T, db *sql.DB) {
	db.SetMaxIdleConns(10)
	for range 10 {
		conn, err := db.Conn(bounded(t))
		must(t, err)
		defer conn.Close()
	}
}

// A mirror's write outlives a crash of a server whose commits do not wait for the log.
func TestMirrorWriteOutlivesAsynchronousCommit(t *testing.T) {
	needServers(t)
	t.Parallel()
	s := startPostgresForPgx(t)
	d := s.createMirrorTable(t)
	crash := func() {
		s.runTool(t, filepath.Join(*postgresDir, "pg_ctl"), "stop", "-D", "data", "-m", "immediate")
		s.runPostgres(t, "--synchronous_commit=off", "--wal_writer_delay=10s", "--autovacuum=off")
	}
	crash()
	for _, value := range []string{"inserted", "updated"} {
		must(t, overwrite(t.Context(), d.openByURL(t, s.dir), "head", value))
		crash()
		wantHead(t, d.openByURL(t, s.dir), value)
	}
}

// runPostgres starts PostgreSQL on the data that it has.
func (s *server) runPostgres(t testing.TB, args ...string) {
	waitFor(t, "the former server to exit", func() bool { return errors.Is(s.process.Signal(syscall.Signal(0)), os.ErrProcessDone) })
	args = append([]string{"-D", "data", "-k", s.dir, "-p", "5432", "-h", "", "-F"}, args...)
	s.run(t, s.command(t, filepath.Join(*postgresDir, "postgres"), args...), syscall.SIGQUIT, "postgres")
}
