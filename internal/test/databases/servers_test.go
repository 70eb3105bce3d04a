//go:build unix

package databases

import (
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	_ "modernc.org/sqlite"
)

const (
	socketName = ".s.PGSQL.5432" // PostgreSQL insists on this name, and the others take any
	nobody     = 65534           // the servers refuse to run as root
)

// The path is a flag, because MariaDB installs a program of the same name.
var mysqld = flag.String("mysqld", "", "the `path` of MySQL's server; without it, MySQL is skipped")

var postgresDir = flag.String("postgres", "", "the `directory` of PostgreSQL's programs, if not Debian's or in PATH")

// server is a running database server, or a directory for SQLite's files.
type server struct {
	driver, dir string
	poolerDir   string  // has the socket of PgBouncer, if that runs
	admin       *sql.DB // nil for SQLite
	process     *os.Process
	log         *serverLog
	databases   atomic.Int64
	// source returns the data source name for a database whose socket or file is in dir.
	source func(dir, database string, limits timeouts) string
}

// serverLog has what a server has logged. A test may read it while the server runs.
type serverLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *serverLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *serverLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (s *server) isPostgres() bool { return s.driver == "pgx" || s.driver == "postgres" }

// timeouts has the limits of a client's transactions, in whole seconds.
type timeouts struct{ idle, lock time.Duration }

// patient has timeouts that even a busy machine does not reach.
var patient = timeouts{idle: time.Minute, lock: time.Minute}

var servers = []struct {
	name  string
	start func(testing.TB) *server
}{
	{"postgres-pgx", startPostgresForPgx},
	{"postgres-pq", func(t testing.TB) *server { return startPostgres(t, "postgres") }},
	{"mariadb", startMariaDB},
	{"mysql", startMySQL},
	{"sqlite", func(t testing.TB) *server { return prepareSQLite(t, "deferred") }},
	{"sqlite-immediate", func(t testing.TB) *server { return prepareSQLite(t, "immediate") }},
}

func startPostgres(t testing.TB, driver string) *server {
	s := &server{driver: driver, dir: makeDir(t), source: func(dir, database string, limits timeouts) string {
		return fmt.Sprintf("host=%s port=5432 sslmode=disable user=postgres dbname=%s lock_timeout=%d",
			dir, database, limits.lock.Milliseconds())
	}}
	s.runTool(t, filepath.Join(*postgresDir, "initdb"),
		"-D", "data", "-U", "postgres", "-A", "trust", "--no-sync", "--no-locale")
	// A scenario that turns synchronous_commit on waits for the standby, which only startStandby starts.
	s.run(t, s.command(t, filepath.Join(*postgresDir, "postgres"), "-D", "data", "-k", s.dir, "-p", "5432", "-h", "", "-F", "-N", "300",
		"--synchronous_standby_names=standby", "--synchronous_commit=local"), syscall.SIGQUIT, "postgres")
	// The roles differ in their rights to evict app.
	execAll(t, s.admin, `CREATE USER app; CREATE USER other; CREATE ROLE team ROLE app;
		CREATE USER signaler IN ROLE pg_signal_backend; CREATE USER reader IN ROLE pg_read_all_stats;
		CREATE USER admin IN ROLE signaler, reader`)
	return s
}

func startPostgresForPgx(t testing.TB) *server { return startPostgres(t, "pgx") }

// startStandby starts a synchronous standby, which reaches s through the socket in primaryDir.
func (s *server) startStandby(t testing.TB, primaryDir string) *server {
	standby := &server{driver: s.driver, dir: makeDir(t), source: s.source}
	standby.runTool(t, filepath.Join(*postgresDir, "pg_basebackup"),
		"-D", "data", "-h", s.dir, "-p", "5432", "-U", "postgres", "-R", "--no-sync", "--checkpoint=fast")
	standby.runStandby(t, primaryDir)
	waitFor(t, "the standby to be synchronous", func() bool {
		return s.admin.QueryRow("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'").Scan(new(int)) == nil
	})
	return standby
}

func (s *server) runStandby(t testing.TB, primaryDir string) {
	s.run(t, s.command(t, filepath.Join(*postgresDir, "postgres"), "-D", "data", "-k", s.dir, "-p", "5432", "-h", "", "-F", "-N", "300",
		"--primary_conninfo=application_name=standby user=postgres port=5432 host="+primaryDir), syscall.SIGQUIT, "postgres")
}

// startPgBouncer starts PostgreSQL with a pooler in transaction mode.
func startPgBouncer(t testing.TB) *server {
	s := startPostgresForPgx(t)
	s.poolerDir = s.startPooler(t, s.dir, "default_pool_size = 150\nignore_startup_parameters = lock_timeout, extra_float_digits").dir
	return s
}

// startPooler starts PgBouncer in transaction mode. It reaches s through the socket in serverDir.
func (s *server) startPooler(t testing.TB, serverDir, settings string) *server {
	pooler := &server{driver: s.driver, dir: makeDir(t), source: s.source}
	must(t, os.WriteFile(filepath.Join(pooler.dir, "ini"), fmt.Appendf(nil, `[databases]
* = host=%s port=5432 user=app
[pgbouncer]
unix_socket_dir = %s
listen_port = 5432
auth_type = any
pool_mode = transaction
max_client_conn = 500
%s
`, serverDir, pooler.dir, settings), 0o644))
	pooler.run(t, pooler.command(t, "pgbouncer", "ini"), syscall.SIGKILL, "postgres")
	return pooler
}

func startMariaDB(t testing.TB) *server { return startMariaDBWith(t) }

func startMariaDBWith(t testing.TB, args ...string) *server {
	s := prepareMySQLDriver(t, "idle_transaction_timeout")
	// Without accounts, the server starts in an empty directory. Only its owner can reach the socket.
	s.run(t, s.command(t, "mariadbd", append([]string{"--no-defaults", "--skip-grant-tables", "--skip-networking", "--connect-timeout=60", "--max-connections=300",
		"--innodb-flush-log-at-trx-commit=0", "--datadir=" + s.dir, "--socket=" + filepath.Join(s.dir, socketName)}, args...)...), syscall.SIGKILL, "")
	return s
}

func startMySQL(t testing.TB) *server { return startMySQLWith(t) }

func startMySQLWith(t testing.TB, args ...string) *server {
	if *mysqld == "" {
		t.Skip("needs -mysqld")
	}
	s := prepareMySQLDriver(t, "wait_timeout")
	command := func(args ...string) *exec.Cmd {
		return s.command(t, *mysqld, append([]string{"--no-defaults", "--datadir=" + filepath.Join(s.dir, "data"),
			"--skip-log-bin", "--innodb-flush-log-at-trx-commit=0", "--innodb-flush-method=nosync"}, args...)...)
	}
	if out, err := command("--initialize-insecure").CombinedOutput(); err != nil {
		t.Fatalf("mysqld --initialize-insecure: %v\n%s", err, out)
	}
	s.run(t, command(append([]string{"--skip-networking", "--mysqlx=off", "--performance-schema=off", "--connect-timeout=60",
		"--socket=" + filepath.Join(s.dir, socketName)}, args...)...), syscall.SIGKILL, "")
	return s
}

// silenceMySQLDriver turns the driver's log off, because the scenarios break connections on purpose.
var silenceMySQLDriver = sync.OnceValue(func() error { return mysql.SetLogger(new(mysql.NopLogger)) })

// prepareMySQLDriver returns a server that has not started. idleSetting names its idle timeout.
func prepareMySQLDriver(t testing.TB, idleSetting string) *server {
	must(t, silenceMySQLDriver())
	return &server{driver: "mysql", dir: makeDir(t), source: func(dir, database string, limits timeouts) string {
		return fmt.Sprintf("root@unix(%s/%s)/%s?%s=%.0f&innodb_lock_wait_timeout=%.0f",
			dir, socketName, database, idleSetting, limits.idle.Seconds(), limits.lock.Seconds())
	}}
}

func prepareSQLite(t testing.TB, txlock string) *server {
	return &server{driver: "sqlite", dir: t.TempDir(), source: func(dir, database string, limits timeouts) string {
		return fmt.Sprintf("file:%s/%s?_txlock=%s&_pragma=busy_timeout(%d)&_pragma=journal_mode(wal)&_pragma=synchronous(off)",
			dir, database, txlock, limits.lock.Milliseconds())
	}}
}

// makeDir returns a temporary directory whose path is short enough for a socket.
func makeDir(t testing.TB) string {
	dir, err := os.MkdirTemp("", "db")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func (s *server) command(t testing.TB, program string, args ...string) *exec.Cmd {
	places, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program)
	for _, place := range append(places, "/usr/sbin/"+program, program) {
		if path, err := exec.LookPath(place); err == nil {
			cmd := exec.Command(path, args...)
			cmd.Dir = s.dir
			if os.Geteuid() == 0 {
				must(t, os.Chown(s.dir, nobody, nobody))
				cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
			}
			return cmd
		}
	}
	t.Fatalf("%s is missing: install postgresql, pgbouncer, pgpool2 and mariadb-server-core", program)
	return nil
}

// runTool runs a program in the server's directory, as the server's user.
func (s *server) runTool(t testing.TB, program string, args ...string) {
	t.Helper()
	if out, err := s.command(t, program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", program, err, out)
	}
}

// run starts the server, waits until it responds, and sends it stop when the test ends.
func (s *server) run(t testing.TB, cmd *exec.Cmd, stop os.Signal, database string) {
	s.log = new(serverLog)
	cmd.Stderr = s.log
	must(t, cmd.Start())
	s.process = cmd.Process
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	t.Cleanup(func() { _ = cmd.Process.Signal(stop); <-exited })
	s.admin = s.open(t, s.dir, database, patient)
	waitFor(t, "the server to start", func() bool {
		select {
		case <-exited:
			t.Fatalf("%v has exited:\n%s", cmd, s.log)
		default:
		}
		return s.admin.Ping() == nil
	})
}

func (s *server) open(t testing.TB, dir, database string, limits timeouts) *sql.DB {
	db, err := sql.Open(s.driver, s.source(dir, database, limits))
	must(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantErr(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

// hasSQLState knows the errors of both pgx and lib/pq.
func hasSQLState(err error, code string) bool {
	var failure interface{ SQLState() string }
	return errors.As(err, &failure) && failure.SQLState() == code
}

// findInFile returns what the first group of pattern matches in the file.
func findInFile(t testing.TB, file, pattern string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	must(t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has no match for %s", file, pattern)
	}
	return string(match[1])
}

func execAll(t testing.TB, db *sql.DB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		_, err := db.Exec(statement)
		must(t, err)
	}
}

func waitFor(t testing.TB, what string, done func() bool) {
	t.Helper()
	waitWithin(t, time.Minute, what, done)
}

func waitWithin(t testing.TB, limit time.Duration, what string, done func() bool) {
	t.Helper()
	for began := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > limit {
			t.Fatal("timed out waiting for", what)
		}
	}
}
