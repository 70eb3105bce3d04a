//go:build unix

package main

import (
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

func holder(epoch, generation uint64) fence.Sequencer {
	return fence.Sequencer{Cell: "local", Path: "/payer", Mode: fence.Exclusive, Epoch: epoch, Generation: generation}
}

var guard = sqlfence.New("local", "/payer")

// write records the holder's fencing token in a transaction.
func write(tx *sql.Tx, s fence.Sequencer) error {
	_, err := tx.Exec(fmt.Sprintf("INSERT INTO work (epoch, generation) VALUES (%d, %d)", s.Epoch, s.Generation))
	return err
}

// do runs a fenced write at the given isolation level. Like a real program, it retries a
// transaction that the database has aborted.
func do(t *testing.T, db *sql.DB, level sql.IsolationLevel, s fence.Sequencer) error {
	if level == sql.LevelDefault {
		return guard.Do(t.Context(), db, s, func(db *sql.Tx) error { return write(db, s) })
	}
	for attempt := 0; ; attempt++ {
		err := func() error {
			tx, err := db.BeginTx(t.Context(), &sql.TxOptions{Isolation: level})
			if err != nil {
				return err
			}
			defer tx.Rollback()
			if err := guard.Check(t.Context(), tx, s); err != nil {
				return err
			}
			if err := write(tx, s); err != nil {
				return err
			}
			return tx.Commit()
		}()
		if err == nil || errors.Is(err, fence.ErrStale) || attempt == 1000 {
			return err
		}
	}
}

// On real SQL databases, package sqlfence never lets a former lock holder commit a transaction
// after a newer holder has committed one.
func TestGuardRejectsStaleHoldersInRealDatabases(t *testing.T) {
	// The cases include concurrent writers, and a holder that pauses during a transaction or
	// between two transactions.
	for name, d := range databases(t) {
		for _, level := range d.levels {
			t.Run(name+"/"+strings.ReplaceAll(level.String(), " ", ""), func(t *testing.T) {
				a, b := d.open(t), d.open(t)
				for _, s := range []string{
					"DROP TABLE IF EXISTS chubby_fence", "DROP TABLE IF EXISTS work", sqlfence.Schema, sqlfence.Schema,
					"CREATE TABLE work (n " + d.number + ", epoch BIGINT, generation BIGINT) /*! ENGINE=InnoDB */",
				} {
					if _, err := a.Exec(s); err != nil {
						t.Fatal(err)
					}
				}
				var newest atomic.Uint64
				newest.Store(3)
				var done atomic.Int64
				var all sync.WaitGroup
				for i, db := range []*sql.DB{a, b, d.open(t), d.open(t)} {
					rng := rand.New(rand.NewPCG(1, uint64(i)))
					all.Go(func() {
						for range 50 {
							now := newest.Add(rng.Uint64N(2))
							switch err := do(t, db, level, holder(1, now-rng.Uint64N(3))); {
							case err == nil:
								done.Add(1)
							case !errors.Is(err, fence.ErrStale):
								t.Error(err)
							}
						}
					})
				}
				all.Wait()
				for _, c := range []struct {
					s     fence.Sequencer
					stale bool
				}{{holder(2, 5), false}, {holder(2, 7), false}, {holder(2, 7), false}, {holder(2, 5), true}, {holder(3, 3), false}, {holder(2, 9), true}} {
					if err := do(t, a, level, c.s); errors.Is(err, fence.ErrStale) != c.stale || !c.stale && err != nil {
						t.Errorf("%v: %v", c.s, err)
					}
				}
				ordered(t, a, int(done.Load())+4)
			})
		}
		t.Run(name+"/first", func(t *testing.T) { firsts(t, d) })
		t.Run(name+"/open", func(t *testing.T) { openTransactions(t, d) })
		if d.waiters != "" {
			t.Run(name+"/backlog", func(t *testing.T) { backlog(t, d) })
		}
		t.Run(name+"/names", func(t *testing.T) { names(t, d) })
		t.Run(name+"/languages", func(t *testing.T) { otherLanguage(t, d) })
	}
}

// ordered checks that the work table has want rows, written in the order of their fencing tokens.
func ordered(t *testing.T, db *sql.DB, want int) {
	t.Helper()
	rows, err := db.Query("SELECT epoch, generation FROM work ORDER BY n")
	if err != nil {
		t.Fatal(err)
	}
	defer rows.Close()
	var before fence.Sequencer
	found := 0
	for ; rows.Next(); found++ {
		var s fence.Sequencer
		if err := rows.Scan(&s.Epoch, &s.Generation); err != nil {
			t.Fatal(err)
		}
		if s.Compare(before) < 0 {
			t.Errorf("epoch %d, generation %d wrote after epoch %d, generation %d", s.Epoch, s.Generation, before.Epoch, before.Generation)
		}
		before = s
	}
	if err := rows.Err(); err != nil || found != want {
		t.Errorf("%d transactions did their work, want %d; %v", found, want, err)
	}
}

// firsts checks that a lock's first transactions all succeed when several connections race to
// insert the lock's row.
func firsts(t *testing.T, d *database) {
	var all [4]*sql.DB
	for i := range all {
		all[i] = d.open(t)
	}
	for i := range 25 {
		s := fence.Sequencer{Cell: "local", Path: fmt.Sprintf("/first/%d", i), Mode: fence.Exclusive, Epoch: 1, Generation: 1}
		var done sync.WaitGroup
		for _, db := range all {
			done.Go(func() {
				if err := sqlfence.New("local", s.Path).Do(t.Context(), db, s, func(*sql.Tx) error { return nil }); err != nil {
					t.Error(err)
				}
			})
		}
		done.Wait()
	}
}

// openTransactions checks that a holder's transaction waits until another holder's open transaction
// has finished.
func openTransactions(t *testing.T, d *database) {
	a, b := d.open(t), d.open(t)
	failed := errors.New("the work failed")
	for i, c := range []struct {
		first, second uint64 // generations
		end, want     error  // result of the first holder's work; expected result for the second
	}{
		{5, 7, nil, nil}, // an old holder is paused in its transaction
		{9, 7, nil, fence.ErrStale},
		{11, 10, failed, nil}, // the rollback discards generation 11
	} {
		open, first, second := make(chan bool), make(chan error, 1), make(chan error, 1)
		resume := make(chan bool)
		go func() {
			first <- guard.Do(t.Context(), a, holder(9, c.first), func(tx *sql.Tx) error {
				open <- true
				<-resume
				return errors.Join(write(tx, holder(9, c.first)), c.end)
			})
		}()
		<-open
		// The second holder writes nothing, so only the Guard can make it wait.
		go func() { second <- guard.Do(t.Context(), b, holder(9, c.second), noWork) }()
		if err := awaitBlocked(t, d, holder(9, c.second), second); err != nil {
			t.Errorf("%d: the second transaction did not wait for the first: %v", i, err)
		}
		close(resume)
		if err := <-first; !errors.Is(err, c.end) {
			t.Errorf("%d: the first transaction: %v, want %v", i, err, c.end)
		}
		if err := <-second; !errors.Is(err, c.want) {
			t.Errorf("%d: the second transaction: %v, want %v", i, err, c.want)
		}
	}
}

func noWork(*sql.Tx) error { return nil }

// awaitBlocked waits until the database shows that it blocks the transaction of s. It returns an
// error if that transaction puts its result into the buffered channel first.
func awaitBlocked(t *testing.T, d *database, s fence.Sequencer, result chan error) error {
	if d.waiters == "" {
		// SQLite does not list its waiters. But without a busy timeout, it fails instead of waiting.
		impatient := database{driver: d.driver, source: strings.Replace(d.source, "busy_timeout(10000)", "busy_timeout(0)", 1)}
		if err := guard.Do(t.Context(), impatient.open(t), s, noWork); err == nil || !strings.Contains(err.Error(), "SQLITE_BUSY") {
			return fmt.Errorf("got %v without a busy timeout, want SQLITE_BUSY", err)
		}
		return nil
	}
	db := d.open(t)
	for {
		select {
		case err := <-result:
			result <- err
			return fmt.Errorf("it returned %v", err)
		case <-time.After(150 * time.Millisecond): // InnoDB updates its list only if nobody has read it for 0.1 s
		}
		var waiters int
		if err := db.QueryRow(d.waiters).Scan(&waiters); err != nil || waiters > 0 {
			return err
		}
	}
}

// backlog checks that at most one transaction of a Guard waits in the database, even behind work
// that takes so long that the Guard suspects a dead connection.
func backlog(t *testing.T, d *database) {
	db, observer := d.open(t), d.open(t)
	db.SetMaxOpenConns(0)
	var workers sync.WaitGroup
	defer workers.Wait()
	err := guard.Do(t.Context(), db, holder(10, 1), func(*sql.Tx) error {
		for range 8 {
			workers.Go(func() {
				if err := guard.Do(t.Context(), db, holder(10, 1), noWork); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(3 * time.Second) // the long work
		var waiters int
		err := observer.QueryRow(d.waiters).Scan(&waiters)
		if waiters > 1 {
			t.Errorf("%d transactions wait in the database, want at most 1", waiters)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// names checks that each lock gets its own row, even if the paths are similar, long or unusual.
func names(t *testing.T, d *database) {
	db := d.open(t)
	long := "/" + strings.Repeat("é", 2000)
	for i, path := range []string{"/lock", "/LOCK", "/lóck", "/lock ", "/lo%63k", `/'"\`, "/?:$1%s", long + "a", long + "b"} {
		s := fence.Sequencer{Cell: "local", Path: path, Mode: fence.Exclusive, Epoch: 1, Generation: uint64(99 - i)}
		for _, want := range []error{nil, fence.ErrStale} {
			if err := sqlfence.New("", path).Do(t.Context(), db, s, func(*sql.Tx) error { return nil }); !errors.Is(err, want) {
				t.Errorf("%.20q: %v, want %v", path, err, want)
			}
			s.Generation /= 2
		}
	}
}

// otherLanguage checks the SQL that sqlfence's documentation offers for other languages: a holder
// that uses this SQL and a holder that uses the Go package must fence each other out.
func otherLanguage(t *testing.T, d *database) {
	page, err := os.ReadFile("../../fence/sqlfence/sqlfence.go")
	blocks := regexp.MustCompile(`(?s)\t((?:INSERT INTO|UPDATE) chubby_fence .*?;)\n`).
		FindAllStringSubmatch(strings.ReplaceAll(string(page), "\n//", "\n"), -1)
	if err != nil || len(blocks) != 2 {
		t.Fatalf("%d blocks of SQL in the page, %v", len(blocks), err)
	}
	db := d.open(t)
	changes := func(statement string, generation int) bool {
		r, err := db.Exec(strings.NewReplacer(":epoch", "1", ":generation", fmt.Sprint(generation)).Replace(statement))
		if err != nil {
			t.Fatal(err)
		}
		n, err := r.RowsAffected()
		return err == nil && n == 1
	}
	inGo := func(generation uint64) error {
		s := fence.Sequencer{Cell: "local", Path: "/poller", Mode: fence.Exclusive, Epoch: 1, Generation: generation}
		return sqlfence.New("local", "/poller").Do(t.Context(), db, s, func(*sql.Tx) error { return nil })
	}
	insert, update := blocks[0][1], blocks[1][1]
	if !changes(insert, 0) || !changes(update, 5) || !changes(update, 5) {
		t.Error("the first holder is refused")
	}
	if err := inGo(4); !errors.Is(err, fence.ErrStale) {
		t.Errorf("an older holder in Go: %v", err)
	}
	if err := inGo(6); err != nil || changes(update, 5) {
		t.Errorf("a newer holder in Go got %v, or the older one still passes", err)
	}
}
