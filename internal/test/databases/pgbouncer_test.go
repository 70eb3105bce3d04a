//go:build unix

package databases

import (
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
)

const (
	poolerSize = 20 // PgBouncer's default_pool_size
	// poolerLimit is far above the time that the manual's settings need, and far below PgBouncer's default of an hour.
	poolerLimit = 3 * time.Minute
)

// With the manual's settings, leaders and a pair with a witness continue after a switchover behind PgBouncer,
// although all its connections lead to the former primary.
func TestWorkResumesAfterSwitchoverBehindPgBouncer(t *testing.T) {
	needServers(t)
	t.Parallel()
	former := startPostgresForPgx(t)
	bills, register := former.createStore(t), former.createStore(t) // the witness has a database of its own
	execAll(t, bills.db, billsSchema, "GRANT SELECT, INSERT ON bills TO app")
	execAll(t, register.db, sqlwitness.Schema, "GRANT SELECT, INSERT, UPDATE ON chubby_witness TO app")
	execAll(t, former.admin, fmt.Sprintf("ALTER ROLE app SET statement_timeout = '%s'", findInFile(t, manualPage, `statement_timeout=(\w+)`)))
	next := former.startStandby(t, former.dir)
	address := filepath.Join(makeDir(t), "primary")
	must(t, os.Chmod(filepath.Dir(address), 0o755))
	moveAddress(t, address, former)
	pooler := startAdvisedPgBouncer(t, former, address)

	var calls sync.RWMutex
	var services []*billing
	cell := chubbytest.NewCell(t, 3)
	for _, library := range libraries {
		services = append(services, startBilling(t, &calls, cell, pooler.readManual(t, bills.name, library), library))
	}
	witness := pooler.readManual(t, register.name, "sqlfence")
	pair := startPair(t, witness.openDB(t, "pgx"), witness.openDB(t, "pgx"))
	// A pair hardly writes to its witness while both nodes run, so a second register shows when it could.
	probe, err := sqlwitness.New(witness.openDB(t, "pgx"), "probe")
	must(t, err)

	switchOver(t, former, next)
	pooler.fillPool(t, bills.name)
	pooler.fillPool(t, register.name)
	moveAddress(t, address, next)
	moved := time.Now()

	var checks sync.WaitGroup
	db := next.open(t, next.dir, bills.name, patient)
	for _, b := range services {
		checks.Go(func() {
			t.Run(b.library, func(t *testing.T) {
				waitWithin(t, poolerLimit, "the first bill in the new primary", func() bool { return len(b.billsSince(moved)) > 0 })
				t.Logf("the first bill came %.1f s after the address had moved", time.Since(moved).Seconds())
				former.awaitNoClients(t, bills.name) // until then, any call can still fail
				b.checkFailover(t, db, time.Now())
			})
		})
	}
	t.Run("sqlwitness", func(t *testing.T) {
		waitWithin(t, poolerLimit, "the witness to write", func() bool {
			_, version, err := probe.Load(bounded(t))
			return err == nil && probe.Swap(bounded(t), version, []byte("new")) == nil
		})
		t.Logf("the first write came %.1f s after the address had moved", time.Since(moved).Seconds())
		former.awaitNoClients(t, register.name)
		checkPairSurvivesCrash(t, pair, time.Now())
	})
	checks.Wait()
}

// advisedPooler is PgBouncer with the manual's settings.
type advisedPooler struct {
	*server
	clients *relay
}

// startAdvisedPgBouncer starts a pooler for the server whose socket is in the directory address.
func startAdvisedPgBouncer(t testing.TB, primary *server, address string) advisedPooler {
	settings := regexp.MustCompile(`server_\w+ = \d+`).FindAllString(findInFile(t, manualPage, `### PgBouncer\n([^#]*)`), -1)
	pooler := primary.startPooler(t, address, "ignore_startup_parameters = lock_timeout\n"+strings.Join(settings, "\n"))
	// The PgBouncer of Debian 12 can crash on cancel requests, so spoil their request code, which makes it drop them.
	clients := startRelay(t, store{&database{server: pooler}, pooler.dir}, pause)
	clients.rewrite.Store(strings.NewReplacer("\x00\x00\x00\x10\x04\xd2\x16\x2e", "\x00\x00\x00\x10\x04\xd2\x16\x00"))
	return advisedPooler{pooler, clients}
}

// readManual returns the manual's settings, with its changes for PgBouncer.
func (p advisedPooler) readManual(t testing.TB, database, library string) manualSettings {
	manual := readManual(t, database, p.clients.store.socketDir)
	manual.source = regexp.MustCompile(`statement_timeout=\w+`).ReplaceAllString(manual.source, "")
	if library != "pq" {
		manual.source += " " + findInFile(t, manualPage, `(default_query_exec_mode=\w+)`)
	}
	return manual
}

// fillPool makes PgBouncer open all connections that it may have, so that it cannot open one to the new primary by luck.
func (p advisedPooler) fillPool(t testing.TB, database string) {
	db := p.open(t, p.clients.store.socketDir, database, patient)
	defer db.Close()
	for range poolerSize {
		var tx *sql.Tx
		waitFor(t, "a connection to the former primary", func() bool {
			var err error
			tx, err = db.BeginTx(bounded(t), nil)
			return err == nil
		})
		defer tx.Rollback()
	}
}

// moveAddress leads new connections to s, and leaves open ones alone, as HAProxy does by default.
func moveAddress(t testing.TB, address string, s *server) {
	must(t, errors.Join(os.Symlink(s.dir, address+".new"), os.Rename(address+".new", address)))
}

// switchOver shuts the primary down, promotes its standby, and restarts the former primary as a standby.
func switchOver(t testing.TB, former, next *server) {
	former.runTool(t, filepath.Join(*postgresDir, "pg_ctl"), "stop", "-D", "data", "-m", "fast")
	execAll(t, next.admin, "SELECT pg_promote()")
	must(t, os.WriteFile(filepath.Join(former.dir, "data", "standby.signal"), nil, 0o644))
	former.runStandby(t, next.dir)
}

// awaitNoClients waits until PgBouncer has closed its connections to the database on s.
func (s *server) awaitNoClients(t testing.TB, database string) {
	waitWithin(t, poolerLimit, "PgBouncer to leave the former primary", func() bool {
		var clients int
		must(t, s.admin.QueryRow("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND datname = $1", database).Scan(&clients))
		return clients == 0
	})
}
