//go:build unix

package databases

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"gorm.io/driver/mysql"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	gormfence "github.com/chubbygo/chubby/contrib/gorm"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

var galeraLibrary = flag.String("galera", "", "the `path` of libgalera_smm.so; without it, Galera is skipped")

const anyPort = "127.0.0.1:0"

// transferScript is the state transfer between two nodes that have the same data. It only passes on the donor's
// position, through a file beside the script. Debian's scripts would need rsync and further ports.
const transferScript = `#!/bin/sh
file=$0.gtid
case "$*" in *joiner*)
	echo 'ready 127.0.0.1'
	for _ in $(seq 600); do [ -s "$file" ] && exec cat "$file"; sleep 0.1; done
	exit 1
esac
while [ "$1" != --gtid ]; do shift; done
echo "$2 0" >"$file"
printf 'continue\ndone %s\n' "$2"
`

// startGalera starts a cluster of two nodes, and returns one database as each node has it.
func startGalera(t testing.TB) (first, second store) {
	if *galeraLibrary == "" {
		t.Skip("needs -galera")
	}
	one, two := prepareMySQLDriver(t, "idle_transaction_timeout"), prepareMySQLDriver(t, "idle_transaction_timeout")
	must(t, os.WriteFile(filepath.Join(one.dir, "wsrep_sst_position"), []byte(transferScript), 0o755))
	one.runTool(t, "mkdir", "mysql") // for Galera's own tables
	// The second node begins with a copy of the first node's files, which is safe only while that node is stopped.
	one.runGaleraNode(t, anyPort, "", one.dir)
	first = one.createStore(t)
	execAll(t, first.db, sqlwitness.Schema)
	must(t, one.process.Signal(syscall.SIGTERM))
	waitFor(t, "the node to stop", func() bool { return one.process.Signal(syscall.Signal(0)) != nil })
	two.runTool(t, "cp", "-R", one.dir+"/.", ".")
	two.runTool(t, "rm", "-f", "galera.cache", "gvwstate.dat")

	free, err := net.Listen("tcp", anyPort)
	must(t, err)
	must(t, free.Close())
	one.runGaleraNode(t, free.Addr().String(), "", one.dir)
	two.runGaleraNode(t, anyPort, free.Addr().String(), one.dir)
	return first, store{&database{server: two, name: first.name, db: two.open(t, two.dir, first.name, patient)}, two.dir}
}

// runGaleraNode starts a node that listens at address and joins peer. Without a peer, it bootstraps the cluster.
func (s *server) runGaleraNode(t testing.TB, address, peer, scriptDir string) {
	// The long timeouts keep a busy machine from splitting the cluster.
	cmd := s.command(t, "mariadbd", "--no-defaults", "--skip-grant-tables", "--skip-networking", "--connect-timeout=60",
		"--innodb-flush-log-at-trx-commit=0", "--innodb-log-file-size=8M", "--datadir="+s.dir, "--tmpdir="+s.dir, "--socket="+filepath.Join(s.dir, socketName),
		"--binlog-format=ROW", "--innodb-autoinc-lock-mode=2", "--wsrep-on", "--wsrep-provider="+*galeraLibrary,
		"--wsrep-cluster-address=gcomm://"+peer, "--wsrep-node-address=127.0.0.1", "--wsrep-sst-method=position",
		"--wsrep-provider-options=gmcast.listen_addr=tcp://"+address+";ist.recv_addr="+anyPort+";gcache.size=16M;"+
			"gmcast.peer_timeout=PT1M;evs.suspect_timeout=PT1M;evs.inactive_timeout=PT2M;evs.install_timeout=PT1M")
	cmd.Env = append(os.Environ(), "PATH="+scriptDir+":"+os.Getenv("PATH"))
	s.run(t, cmd, syscall.SIGKILL, "")
	s.awaitSynced(t)
}

func (s *server) awaitSynced(t testing.TB) {
	waitFor(t, "the node to be synced", func() bool {
		return s.admin.QueryRow("SHOW STATUS WHERE variable_name = 'wsrep_local_state_comment' AND value = 'Synced'").Scan(new(string), new(string)) == nil
	})
}

// openAsAdvised returns a pool with the parameters that a page gives for Galera.
func (s store) openAsAdvised(t testing.TB, page string) *sql.DB {
	text, err := os.ReadFile(page)
	must(t, err)
	source := s.source(s.socketDir, s.name, patient)
	for _, parameter := range regexp.MustCompile(`wsrep_\w+=\w+`).FindAllString(string(text), -1) {
		source += "&" + parameter
	}
	db, err := sql.Open(s.driver, source)
	must(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

// manyArgs has so many arguments that the response to preparing their statement does not fit into a socket's buffer.
// So a frozen client keeps the server in that step, which is otherwise too short to hit.
var manyArgs, oneArg = make([]any, 20_000), make([]any, 1)

func countSQL(args []any) string {
	return "SELECT count(*) FROM entries WHERE id IN (?" + strings.Repeat(",?", len(args)-1) + ")"
}

// A galeraLeader calls begin in a fenced transaction, and then reads with args, and adds an entry for the lock's path.
type galeraLeader func(ctx context.Context, db *sql.DB, s fence.Sequencer, args []any, begin func()) error

func leadWithSQL(ctx context.Context, db *sql.DB, s fence.Sequencer, args []any, begin func()) error {
	return sqlfence.New("", s.Path).Do(ctx, db, s, func(db *sql.Tx) error {
		begin()
		if err := db.QueryRowContext(ctx, countSQL(args), args...).Scan(new(int)); err != nil {
			return err
		}
		_, err := db.ExecContext(ctx, "INSERT INTO entries (path) VALUES (?)", s.Path)
		return err
	})
}

// leadWithGORM returns a leader that reads in a nested transaction. prepares sets Config.PrepareStmt.
func leadWithGORM(prepares bool) galeraLeader {
	return func(ctx context.Context, pool *sql.DB, s fence.Sequencer, args []any, begin func()) error {
		db, err := gorm.Open(mysql.New(mysql.Config{Conn: pool}), &gorm.Config{PrepareStmt: prepares, Logger: logger.Discard})
		if err != nil {
			return err
		}
		return gormfence.New(sqlfence.New("", s.Path)).Do(ctx, db, s, func(db *gorm.DB) error {
			begin()
			if err := db.Transaction(func(db *gorm.DB) error { return db.Raw(countSQL(args), args...).Scan(new(int)).Error }); err != nil {
				return err
			}
			return db.Create(&entry{Path: s.Path}).Error
		})
	}
}

// leadIgnoringError prepares its read in a nested transaction, and writes even if that transaction has failed.
func leadIgnoringError(ctx context.Context, pool *sql.DB, s fence.Sequencer, args []any, begin func()) error {
	db, err := gorm.Open(mysql.New(mysql.Config{Conn: pool}), &gorm.Config{Logger: logger.Discard})
	if err != nil {
		return err
	}
	return gormfence.New(sqlfence.New("", s.Path)).Do(ctx, db, s, func(db *gorm.DB) error {
		begin()
		_ = db.Session(&gorm.Session{PrepareStmt: true}).Transaction(func(db *gorm.DB) error {
			return db.Raw(countSQL(args), args...).Scan(new(int)).Error
		})
		return db.Create(&entry{Path: s.Path}).Error
	})
}

// With the manual's settings, a leader that freezes at any message of its work writes nothing after its
// successor has committed on another node.
func TestGaleraRefusesFrozenLeader(t *testing.T) {
	needServers(t)
	t.Parallel()
	first, second := startGalera(t)
	for name, lead := range map[string]galeraLeader{
		"sqlfence": leadWithSQL, "gormfence": leadWithGORM(false), "gormfence with PrepareStmt": leadWithGORM(true),
		"gormfence with an ignored error": leadIgnoringError,
	} {
		t.Run(name, func(t *testing.T) {
			var frozen int64
			for freezeOnGalera(t, first, second, lead, oneArg, frozen+1) {
				frozen++
			}
			if frozen < 6 {
				t.Errorf("the leader has frozen at %d messages, want at least those of a read, a write and a commit", frozen)
			}
			// The response to preparing the read has a message for each argument.
			if !freezeOnGalera(t, first, second, lead, manyArgs, 100) {
				t.Error("the leader has not frozen while the server prepared its read")
			}
		})
	}
}

// freezeOnGalera replaces a leader that is frozen at the nth message of its work. It reports whether the work
// has that many messages.
func freezeOnGalera(t *testing.T, first, second store, lead galeraLeader, args []any, n int64) bool {
	ctx, path, link := bounded(t), newPath(), startRelay(t, first, pause)
	old, next := link.store.openAsAdvised(t, manualPage), second.openAsAdvised(t, manualPage)
	defer old.Close()
	defer next.Close()
	defer link.resume()
	result := make(chan error, 1)
	go func() { result <- lead(ctx, old, token(path, 1), args, func() { link.left.Store(n) }) }()
	select {
	case <-link.struck:
	case err := <-result:
		must(t, err)
		return false
	}

	countEntries := func(ctx context.Context) (entries int, err error) {
		err = sqlfence.New("", path).Do(ctx, next, token(path, 2), func(db *sql.Tx) error {
			return db.QueryRowContext(ctx, "SELECT count(*) FROM entries WHERE path = ?", path).Scan(&entries)
		})
		return entries, err
	}
	before := retry(t, countEntries)
	first.catchUpWith(t, second)
	link.resume()
	err := <-result
	if after := retry(t, countEntries); after != before || (err == nil) != (after == 1) {
		t.Fatalf("message %d: the successor has seen %d entries and then %d, and the frozen call has returned %v", n, before, after, err)
	}
	wantErr(t, lead(ctx, old, token(path, 1), oneArg, func() {}), fence.ErrStale)
	return true
}

// catchUpWith waits until the node has applied the other node's commits, or is aborting a statement in their way.
func (s store) catchUpWith(t testing.TB, other store) {
	last := other.readLastCommit(t)
	waitFor(t, "the commits to reach the other node", func() bool {
		return s.readLastCommit(t) >= last ||
			s.admin.QueryRow("SELECT 1 FROM information_schema.processlist WHERE command = 'Killed'").Scan(new(int)) == nil
	})
}

func (s store) readLastCommit(t testing.TB) (number int64) {
	must(t, s.admin.QueryRow("SHOW STATUS LIKE 'wsrep_last_committed'").Scan(new(string), &number))
	return number
}

// Leaders on two nodes replace each other all the time, with prepared statements. Each adds the number after the
// largest one, so a write that escapes its transaction doubles a number.
func TestGaleraKeepsEachCommitOnce(t *testing.T) {
	needServers(t)
	t.Parallel()
	first, second := startGalera(t)
	execAll(t, first.db, "CREATE INDEX by_number ON entries (owner_id)")
	second.catchUpWith(t, first)
	var generation atomic.Uint64
	var confirmed [2][]int64
	var group sync.WaitGroup
	ctx, end := bounded(t), time.Now().Add(25*time.Second)
	for i, node := range []store{first, second} {
		db, guard := node.openAsAdvised(t, manualPage), sqlfence.New("", lockPath)
		group.Go(func() {
			for ctx.Err() == nil && (time.Now().Before(end) || len(confirmed[i]) == 0) {
				var last int64
				err := guard.Do(ctx, db, token(lockPath, generation.Add(1)), func(db *sql.Tx) error {
					for range 6 { // MariaDB can lose the error of a conflict while it prepares a statement
						err := db.QueryRowContext(ctx, "SELECT coalesce(max(owner_id), 0) FROM entries WHERE owner_id > ?", 0).Scan(&last)
						if err != nil {
							return err
						}
					}
					_, err := db.ExecContext(ctx, "INSERT INTO entries (owner_id) VALUES (?)", last+1)
					return err
				})
				if err == nil {
					confirmed[i] = append(confirmed[i], last+1)
				}
			}
		})
	}
	group.Wait()
	var stored, distinct int64
	must(t, first.openAsAdvised(t, manualPage).QueryRow("SELECT count(*), count(DISTINCT owner_id) FROM entries").Scan(&stored, &distinct))
	if len(confirmed[0]) == 0 || len(confirmed[1]) == 0 {
		t.Fatalf("the nodes have confirmed %d and %d commits, want some of each", len(confirmed[0]), len(confirmed[1]))
	}
	all := slices.Concat(confirmed[:]...)
	if stored != distinct || stored < int64(len(all)) || distinct < slices.Max(all) {
		t.Errorf("%d commits up to number %d are confirmed, and the table has %d entries with %d numbers", len(all), slices.Max(all), stored, distinct)
	}
}

// With the manual's settings, a node that lags shows neither a leader nor a witness an old row, and a pair that
// uses both nodes survives a crash.
func TestGaleraReadsWaitForLaggingNode(t *testing.T) {
	needServers(t)
	t.Parallel()
	first, second := startGalera(t)
	t.Run("sqlfence", func(t *testing.T) {
		writer, reader := first.openAsAdvised(t, manualPage), second.openAsAdvised(t, manualPage)
		second.lagBehind(t, func() error { return leadWithSQL(bounded(t), writer, token(lockPath, 1), oneArg, func() {}) }, func() error {
			return reader.QueryRowContext(bounded(t), "SELECT id FROM entries").Scan(new(int))
		})
	})
	t.Run("a pool without them is refused", func(t *testing.T) {
		err := leadWithSQL(bounded(t), first.openDB(t, "", ""), token(newPath(), 1), oneArg, func() { t.Error("the work has begun") })
		if err == nil || !strings.Contains(err.Error(), "add wsrep_sync_wait=1") {
			t.Errorf("got %v, want the parameter to add", err)
		}
	})
	t.Run("sqlwitness", func(t *testing.T) {
		writer, err := sqlwitness.New(first.openAsAdvised(t, witnessPage), "lagging")
		must(t, err)
		reader, err := sqlwitness.New(second.openAsAdvised(t, witnessPage), "lagging")
		must(t, err)
		second.lagBehind(t, func() error { return writer.Swap(bounded(t), "", []byte("new")) }, func() error {
			value, _, err := reader.Load(bounded(t))
			if err == nil && string(value) != "new" {
				return fmt.Errorf("got %q, want the acknowledged value", value)
			}
			return err
		})
		checkPairSurvivesCrash(t, startPair(t, first.openAsAdvised(t, witnessPage), second.openAsAdvised(t, witnessPage)), time.Now())
	})
}

// lagBehind keeps the node from applying write, until read has returned or is waiting. Both must succeed.
func (s store) lagBehind(t *testing.T, write, read func() error) {
	lock, err := s.db.Conn(t.Context())
	must(t, err)
	defer lock.Close()
	_, err = lock.ExecContext(t.Context(), "FLUSH TABLES WITH READ LOCK")
	must(t, err)
	must(t, write())
	result := make(chan error, 1)
	go func() { result <- read() }()
	waitFor(t, "the read to return or wait", func() bool {
		return len(result) > 0 || s.admin.QueryRow(
			"SELECT 1 FROM information_schema.processlist WHERE db = ? AND info LIKE 'SELECT %' AND time >= 1", s.name).Scan(new(int)) == nil
	})
	_, err = lock.ExecContext(t.Context(), "UNLOCK TABLES")
	must(t, errors.Join(err, <-result))
	s.awaitSynced(t)
}
