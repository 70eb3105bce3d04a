//go:build unix

package databases

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
	"github.com/chubbygo/chubby/fence"
)

// resumeLimit is the longest time from the promotion of the standby to the next commit.
const resumeLimit = 45 * time.Second

// cluster is a primary with a synchronous standby.
type cluster struct {
	primary     store
	standby     *server
	clients     *relay // leads to the primary
	replication *relay
	calls       sync.RWMutex // leaders hold the read lock during each call
}

// primaryFaults has the ways in which the primary fails. leaders is the number of leaders at work.
var primaryFaults = map[string]struct {
	strike  func(t *testing.T, c *cluster, leaders int)
	stopsPQ bool // lib/pq ignores the deadline of a commit
}{
	"crash in a commit": {strike: func(t *testing.T, c *cluster, leaders int) {
		c.stallCommits(t, leaders)
		must(t, c.primary.process.Signal(syscall.SIGQUIT))
	}},
	"silence in a commit": {stopsPQ: true, strike: func(t *testing.T, c *cluster, leaders int) {
		c.stallCommits(t, leaders)
		c.clients.stopped.Store(true)
	}},
	"silence between calls": {strike: func(_ *testing.T, c *cluster, _ int) {
		c.calls.Lock()
		defer c.calls.Unlock()
		c.replication.stopped.Store(true)
		c.clients.stopped.Store(true)
	}},
}

// With the manual's settings, leaders and a pair with a witness lose no write in a failover, and continue.
func TestWorkSurvivesFailoverToStandby(t *testing.T) {
	needServers(t)
	for name, fault := range primaryFaults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t)
			defer c.stopPrimary()
			manual := readManual(t, c.primary.name, c.clients.store.socketDir, c.standby.dir)
			cell, pair := chubbytest.NewCell(t, 3), startPair(t, manual.openDB(t, "pgx"), manual.openDB(t, "pgx"))
			var services []*billing
			for _, library := range libraries {
				if library != "pq" || !fault.stopsPQ {
					services = append(services, startBilling(t, &c.calls, cell, manual, library))
				}
			}

			fault.strike(t, c, len(services))
			// An immediate promotion is the worst case, because the deadlines have only just begun.
			execAll(t, c.standby.admin, "SELECT pg_promote()")
			promoted := time.Now()

			// The checks are no parallel subtests, because those could have to wait for other tests.
			var checks sync.WaitGroup
			db := c.standby.open(t, c.standby.dir, c.primary.name, patient)
			for _, b := range services {
				checks.Go(func() { t.Run(b.library, func(t *testing.T) { b.checkFailover(t, db, promoted) }) })
			}
			t.Run("sqlwitness", func(t *testing.T) { checkPairSurvivesCrash(t, pair, promoted) })
			checks.Wait()
		})
	}
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{primary: startPostgresForPgx(t).createStore(t)}
	execAll(t, c.primary.db, sqlwitness.Schema, billsSchema,
		"GRANT SELECT, INSERT, UPDATE ON bills, chubby_witness TO app",
		"ALTER ROLE app SET synchronous_commit = on")
	c.clients, c.replication = startRelay(t, c.primary, pause), startRelay(t, c.primary, pause)
	dir := c.replication.store.socketDir
	if os.Geteuid() == 0 { // the standby runs as nobody
		must(t, errors.Join(os.Chown(dir, nobody, nobody), os.Chown(filepath.Join(dir, socketName), nobody, nobody)))
	}
	c.standby = c.primary.startStandby(t, dir)
	return c
}

// stallCommits returns when each leader has a commit that the standby will never get.
func (c *cluster) stallCommits(t *testing.T, leaders int) {
	c.calls.Lock() // or the standby could have a commit, and only its confirmation would be missing
	c.replication.stopped.Store(true)
	c.calls.Unlock()
	c.primary.awaitSessions(t, leaders, waitsForStandby, "query ILIKE 'commit%'")
}

// stopPrimary closes the connections to the primary, for which the pools would wait when they close.
func (c *cluster) stopPrimary() {
	_ = c.primary.process.Signal(syscall.SIGQUIT) // it may have crashed already
	c.clients.resume()
}

// billsSchema has no constraint, which would hide a second bill.
const billsSchema = "CREATE TABLE bills (library TEXT, order_id BIGINT, receipt TEXT)"

// billing is a service with a replica on each node of a cell. Its leader bills one order after the other.
type billing struct {
	library  string
	deadline time.Duration
	stop     func()

	frozen      replica // a former leader that has not noticed the end of its term
	frozenToken fence.Sequencer

	mu struct {
		sync.Mutex
		acknowledged []bill
		errs         []error
	}
}

type bill struct {
	receipt string
	ended   time.Time
}

// startBilling returns when the successor of the frozen leader has billed an order. Leaders hold the read
// lock of calls during each call.
func startBilling(t *testing.T, calls *sync.RWMutex, cell *chubbytest.Cell, manual manualSettings, library string) *billing {
	path := "/" + library
	b := &billing{library: library, deadline: manual.deadline, frozen: manual.openReplica(t, library, cell.Node(0).Cell(), path)}
	t.Cleanup(func() { t.Logf("the failed calls of %s:\n%v", library, errors.Join(b.mu.errs...)) }) // after b.stop
	must(t, cell.Node(0).RunLeader(bounded(t), path, nil, func(ctx context.Context, l *chubby.Leadership) error {
		b.frozenToken = l.Sequencer()
		if err := b.billNextOrder(ctx, b.frozen, b.frozenToken); err != nil {
			return fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
		}
		return nil
	}))
	frozeAt := time.Now()

	ctx, cancel := context.WithCancel(t.Context())
	var replicas sync.WaitGroup
	b.stop = func() { cancel(); replicas.Wait() }
	t.Cleanup(b.stop)
	for _, node := range cell.Nodes() {
		r := manual.openReplica(t, library, node.Cell(), path)
		lead := func(ctx context.Context, l *chubby.Leadership) error {
			for {
				calls.RLock()
				err := b.billNextOrder(ctx, r, l.Sequencer())
				calls.RUnlock()
				if err != nil {
					return fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
				}
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(100 * time.Millisecond):
				}
			}
		}
		replicas.Go(func() {
			if err := node.RunLeader(ctx, path, nil, lead); ctx.Err() == nil {
				t.Errorf("%s: RunLeader has returned %v", library, err)
			}
		})
	}
	waitFor(t, "the successor's first bill", func() bool { return len(b.billsSince(frozeAt)) > 0 })
	return b
}

// billNextOrder bills an order twice if the transactions of two leaders overlap.
func (b *billing) billNextOrder(ctx context.Context, r replica, s fence.Sequencer) error {
	ctx, cancel := context.WithTimeout(ctx, b.deadline)
	defer cancel()
	receipt, began := rand.Text(), time.Now()
	err := r.send(ctx, s, fmt.Sprintf(
		"INSERT INTO bills SELECT '%[1]s', count(*) + 1, '%[2]s' FROM bills WHERE library = '%[1]s'", b.library, receipt))
	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil {
		b.mu.acknowledged = append(b.mu.acknowledged, bill{receipt, time.Now()})
	} else {
		b.mu.errs = append(b.mu.errs, fmt.Errorf("generation %d, after %v: %w", s.Generation, time.Since(began), err))
	}
	return err
}

// billsSince returns the bills that were acknowledged after start.
func (b *billing) billsSince(start time.Time) (bills []bill) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, bill := range b.mu.acknowledged {
		if bill.ended.After(start) {
			bills = append(bills, bill)
		}
	}
	return bills
}

// checkFailover thaws the frozen leader, waits for the work to resume, and checks the rows in the new primary.
func (b *billing) checkFailover(t *testing.T, db *sql.DB, promoted time.Time) {
	waitFor(t, "the new primary to refuse the frozen leader", func() bool {
		err := b.billNextOrder(t.Context(), b.frozen, b.frozenToken)
		if err == nil {
			t.Fatal("the frozen leader has billed an order")
		}
		return errors.Is(err, fence.ErrStale)
	})
	waitFor(t, "the work to resume", func() bool { return len(b.billsSince(promoted)) >= 5 })
	checkResumed(t, b.billsSince(promoted)[0].ended.Sub(promoted))
	b.stop()

	for _, bill := range b.billsSince(time.Time{}) {
		var rows int
		must(t, db.QueryRow("SELECT count(*) FROM bills WHERE receipt = $1", bill.receipt).Scan(&rows))
		if rows != 1 {
			t.Errorf("the acknowledged bill %s has %d rows, want 1", bill.receipt, rows)
		}
	}
	var rows, orders int
	must(t, db.QueryRow("SELECT count(*), count(DISTINCT order_id) FROM bills WHERE library = $1", b.library).Scan(&rows, &orders))
	if rows != orders {
		t.Errorf("there are %d bills for %d orders", rows, orders)
	}
}

func checkResumed(t *testing.T, after time.Duration) {
	t.Helper()
	t.Logf("the next commit came after %.1f s", after.Seconds())
	if after > resumeLimit {
		t.Errorf("the work has resumed after %v, want at most %v", after, resumeLimit)
	}
}

// startPair starts a cell of two nodes that has the key /before. Each node's witness has a pool of its own.
func startPair(t *testing.T, first, second *sql.DB) *chubbytest.Cell {
	witnesses := map[string]chubby.Witness{}
	for id, db := range map[string]*sql.DB{"n0": first, "n1": second} {
		w, err := sqlwitness.New(db, "pair")
		must(t, err)
		witnesses[id] = w
	}
	pair := chubbytest.NewCell(t, 2, func(o *chubby.Options) { o.Witness = witnesses[o.ID] })
	awaitWitness(t, pair)
	retry(t, func(ctx context.Context) (chubby.Stat, error) {
		return pair.Node(0).Set(ctx, "/before", []byte("kept"))
	})
	return pair
}

// awaitWitness waits until either node may fail.
func awaitWitness(t *testing.T, pair *chubbytest.Cell) {
	waitFor(t, "the witness to vote for both nodes", func() bool {
		w := pair.Leader().Status().Witness
		return w.Votes && len(w.Holders) == 2
	})
}

// checkPairSurvivesCrash crashes the Raft leader, so that the other node needs the vote of the new primary.
func checkPairSurvivesCrash(t *testing.T, pair *chubbytest.Cell, promoted time.Time) {
	awaitWitness(t, pair)
	crashed := pair.Index(pair.Leader())
	pair.Crash(crashed)
	retry(t, func(ctx context.Context) (chubby.Stat, error) {
		return pair.Node(1-crashed).Set(ctx, "/after", []byte("kept"))
	})
	checkResumed(t, time.Since(promoted))

	pair.Restart(crashed)
	for _, key := range []string{"/before", "/after"} {
		entry, err := pair.Node(crashed).Get(bounded(t), key)
		if err != nil || string(entry.Data) != "kept" {
			t.Errorf("%s: got %q, %v, want the acknowledged value", key, entry.Data, err)
		}
	}
	awaitWitness(t, pair)
}
