//go:build unix

package main

import (
	"database/sql"
	"flag"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
)

var mysqlSource = flag.String("mysql", "", "a MySQL server to test with too, such as root@tcp(localhost:3306)/test; tables of the test come and go there")

// database describes a database that the tests run against.
type database struct {
	driver, source string
	levels         []sql.IsolationLevel
	number         string // SQL type of an auto-increment column
	waiters        string // query that counts the transactions that wait for a row; SQLite has none
}

func (d *database) open(t *testing.T) *sql.DB {
	db, err := sql.Open(d.driver, d.source)
	if err != nil {
		t.Fatal(err)
	}
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { db.Close() })
	return db
}

// databases returns the databases available on this machine. SQLite is compiled in, PostgreSQL and
// MariaDB are started if they are installed, and MySQL needs the -mysql flag.
func databases(t *testing.T) map[string]*database {
	levels := []sql.IsolationLevel{sql.LevelDefault, sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable}
	mysql := func(source string) *database {
		return &database{"mysql", source, levels, "BIGINT AUTO_INCREMENT PRIMARY KEY",
			"SELECT count(*) FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"}
	}
	all := map[string]*database{"sqlite": {
		"sqlite", "file:" + filepath.Join(t.TempDir(), "db") + "?_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)",
		levels[:1], "INTEGER PRIMARY KEY AUTOINCREMENT", "",
	}}
	if socket := postgres(t); socket != "" {
		all["postgres"] = &database{"pgx", "host=" + socket + " user=postgres dbname=postgres", levels, "BIGSERIAL PRIMARY KEY",
			"SELECT count(*) FROM pg_locks WHERE NOT granted"}
	}
	if socket := mariadb(t); socket != "" {
		all["mariadb"] = mysql("root@unix(" + socket + ")/mysql")
	}
	if *mysqlSource != "" {
		all["mysql"] = mysql(*mysqlSource)
	}
	return all
}

// server runs the programs of an installed database server in a temporary directory.
type server struct {
	bin, dir string
	as       *syscall.SysProcAttr
}

// newServer looks for program in PATH and then at the glob elsewhere, and returns nil if it is not
// installed. Database servers refuse to run as root, so a root test runs them as the user account.
func newServer(t *testing.T, program, elsewhere, account string) *server {
	found, err := exec.LookPath(program)
	if err != nil {
		all, _ := filepath.Glob(elsewhere)
		if len(all) == 0 {
			return nil
		}
		found = all[len(all)-1]
	}
	dir, err := os.MkdirTemp("", "db") // keep the path short: socket paths are limited to about 100 bytes
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	s := &server{bin: filepath.Dir(found), dir: dir}
	if os.Geteuid() == 0 {
		u, err := user.Lookup(account)
		if err != nil {
			return nil
		}
		uid, _ := strconv.Atoi(u.Uid)
		gid, _ := strconv.Atoi(u.Gid)
		s.as = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
		if err := os.Chown(dir, uid, gid); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func (s *server) command(name string, args ...string) *exec.Cmd {
	if !strings.Contains(name, "/") {
		name = filepath.Join(s.bin, name)
	}
	cmd := exec.Command(name, args...)
	cmd.SysProcAttr, cmd.Dir = s.as, s.dir
	return cmd
}

func (s *server) run(t *testing.T, name string, args ...string) {
	t.Helper()
	cmd := s.command(name, args...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
}

// postgres starts a private PostgreSQL server and returns the directory of its socket, or "" if
// PostgreSQL is not installed.
func postgres(t *testing.T) string {
	s := newServer(t, "initdb", "/usr/lib/postgresql/*/bin/initdb", "postgres")
	if s == nil {
		return ""
	}
	data := filepath.Join(s.dir, "data")
	s.run(t, "initdb", "-D", data, "-U", "postgres", "-A", "trust", "--no-sync")
	s.run(t, "pg_ctl", "-D", data, "-w", "-l", filepath.Join(s.dir, "log"), "-o", "-k "+s.dir+" -c listen_addresses='' -c fsync=off", "start")
	t.Cleanup(func() { s.run(t, "pg_ctl", "-D", data, "-m", "immediate", "stop") })
	return s.dir
}

// mariadb starts a private MariaDB server and returns its socket, or "" if MariaDB is not
// installed.
func mariadb(t *testing.T) string {
	s := newServer(t, "mariadb-install-db", "", "mysql")
	if s == nil {
		return ""
	}
	server, err := exec.LookPath("mariadbd")
	if err != nil {
		server = "/usr/sbin/mariadbd"
	}
	data, socket := filepath.Join(s.dir, "data"), filepath.Join(s.dir, "socket")
	s.run(t, "mariadb-install-db", "--no-defaults", "--datadir="+data, "--auth-root-authentication-method=normal", "--skip-test-db")
	// The default engine has no row locks, so the tests fail unless sqlfence.Schema chooses InnoDB.
	cmd := s.command(server, "--no-defaults", "--default-storage-engine=MyISAM",
		"--datadir="+data, "--socket="+socket, "--skip-networking", "--pid-file="+filepath.Join(s.dir, "pid"))
	var log strings.Builder
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	t.Cleanup(func() { _ = cmd.Process.Kill(); <-ended })
	db, err := sql.Open("mysql", "root@unix("+socket+")/mysql")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for { // poll, because the server does not signal that it is ready
		if db.PingContext(t.Context()) == nil {
			return socket
		}
		select {
		case err := <-ended:
			ended <- err
			t.Fatalf("%v: %v\n%s", cmd, err, &log)
		case <-time.After(20 * time.Millisecond):
		}
	}
}
