//go:build unix

package databases

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"

	gormfence "github.com/chubbygo/chubby/contrib/gorm"
	pgxfence "github.com/chubbygo/chubby/contrib/pgx"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

// A leader reads the entries of its lock in one call of Do. Unless who is empty, it then adds three.
type leader func(s fence.Sequencer, who string) (before []string, err error)

type leaderOpener func(t testing.TB, s store, path string) leader

func pgxLeader(options string) leaderOpener {
	return func(t testing.TB, s store, path string) leader {
		ctx, db, guard := t.Context(), s.openPool(t, options), pgxfence.New("", path, longIdle)
		must(t, db.Ping(ctx))
		return func(s fence.Sequencer, who string) (before []string, err error) {
			err = guard.Do(bounded(t), db, s, func(db pgx.Tx) error {
				rows, _ := db.Query(ctx, "SELECT who FROM entries WHERE path = $1 ORDER BY id", path)
				if before, err = pgx.CollectRows(rows, pgx.RowTo[string]); err != nil || who == "" {
					return err
				}
				var batch pgx.Batch
				batch.Queue(insertSQL, path, who+"1")
				batch.Queue(insertSQL, path, who+"2")
				if err := db.SendBatch(ctx, &batch).Close(); err != nil {
					return err
				}
				_, err := db.CopyFrom(ctx, pgx.Identifier{"entries"}, []string{"path", "who"}, pgx.CopyFromRows([][]any{{path, who + "3"}}))
				return err
			})
			return before, err
		}
	}
}

func gormLeader(t testing.TB, s store, path string) leader {
	db, guard := s.openGORM(t, "", true), gormfence.New(sqlfence.New("", path))
	if s.isPostgres() {
		guard = gormfence.New(sqlfence.NewPostgresEvicting("", path, longIdle))
	}
	return func(s fence.Sequencer, who string) (before []string, err error) {
		err = guard.Do(bounded(t), db, s, func(db *gorm.DB) error {
			if err := db.Model(&entry{}).Where("path = ?", path).Order("id").Pluck("who", &before).Error; err != nil || who == "" {
				return err
			}
			return db.Create([]entry{{Path: path, Who: who + "1"}, {Path: path, Who: who + "2"}, {Path: path, Who: who + "3"}}).Error
		})
		return before, err
	}
}

// A succession says on which server which kind of leader replaces which.
type succession struct {
	name      string
	start     func(testing.TB) *server
	old, next leaderOpener
}

var successions = []succession{
	{"pgx", startPostgresForPgx, pgxLeader(""), pgxLeader("")},
	{"pgbouncer", startPgBouncer, pgxLeader(unprepared), pgxLeader(unprepared)},
	{"pgx-gorm", startPostgresForPgx, pgxLeader(""), gormLeader},
	{"gorm-pgx", startPostgresForPgx, gormLeader, pgxLeader("")},
	{"gorm", startPostgresForPgx, gormLeader, gormLeader},
	{"mariadb", startMariaDB, gormLeader, gormLeader},
}

// A schedule says at which protocol message of which call the old leader meets an outage.
type schedule struct {
	outage        outage
	call, message int // both count from 1
}

// No write is late, repeated or lost, at whichever protocol message the old leader meets an outage.
func TestNoOldWriteLandsAfterNextLeadersFirstCall(t *testing.T) {
	needServers(t)
	stride := 1
	if testing.Short() {
		stride = 7
	}
	for _, c := range successions {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := c.start(t).createStore(t)
			var lanes sync.WaitGroup // they mostly wait, so more run at once than t.Parallel would allow
			defer lanes.Wait()
			for i, f := range []outage{pause, cut, delay, blip} {
				for _, call := range []int{1, 2} {
					lanes.Go(func() {
						for message, struck := 1+i%stride, true; struck; message += stride {
							struck = false
							t.Run(fmt.Sprintf("%s-call%d-message%d", f, call, message), func(t *testing.T) {
								struck = c.replaceLeader(t, s, schedule{f, call, message})
							})
						}
					})
				}
			}
		})
	}
}

// replaceLeader reports false if the call has too few messages for the schedule.
func (c succession) replaceLeader(t *testing.T, s store, at schedule) (struck bool) {
	path, p := newPath(), startRelay(t, s, at.outage)
	defer p.resume()
	old, next := c.old(t, p.store, path), c.next(t, s, path)
	if at.call > 1 {
		_, err := old(token(path, 1), "early")
		must(t, err)
	}
	p.left.Store(int64(at.message))
	var oldErr error
	done := make(chan struct{})
	go func() { _, oldErr = old(token(path, 1), "old"); close(done) }()
	select {
	case <-p.struck:
	case <-done:
	}
	if p.left.Swap(0) > 0 {
		must(t, oldErr)
		return false
	}
	if <-p.struck; at.outage == blip {
		<-done
	}

	if !s.isPostgres() { // without eviction, the next leader may have to wait for the end of the outage
		defer time.AfterFunc(time.Second, p.resume).Stop()
	}
	first, err := next(token(path, 2), "")
	must(t, err)
	p.resume()
	if <-done; p.drained != nil {
		<-p.drained
	}
	_, err = next(token(path, 2), "next")
	must(t, err)
	waitFor(t, "ErrStale", func() bool { // the pool may have broken connections
		_, err := old(token(path, 1), "late")
		return err == nil || errors.Is(err, fence.ErrStale)
	})
	last, err := next(token(path, 2), "")
	must(t, err)
	if !slices.Equal(last, append(first, "next1", "next2", "next3")) {
		t.Errorf("a late write: the next leader read %v, and later %v", first, last)
	}
	if len(slices.Compact(slices.Sorted(slices.Values(last)))) != len(last) {
		t.Errorf("a repeated write: %v", last)
	}
	if oldErr == nil && !slices.Contains(first, "old3") {
		t.Errorf("a lost write: %v", first)
	}
	return true
}

// Entries stay in the order of their tokens while each former leader keeps writing with several goroutines.
func TestEntriesOfBusyLeadersStayInOrder(t *testing.T) {
	needServers(t)
	const terms = 20
	strict := succession{"serializable", startPostgresForPgx, pgxLeader(serializable), pgxLeader(serializable)}
	for _, c := range append(successions, strict) {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := c.start(t).createStore(t)
			leaders := []leader{c.old(t, s, lockPath), c.next(t, s, lockPath)}
			var writers sync.WaitGroup
			t.Cleanup(writers.Wait)
			for n := range uint64(terms) {
				var hasWritten atomic.Bool
				for range 4 {
					writers.Go(func() {
						// Other errors are possible, because a leader on a slow machine is evicted.
						for err := error(nil); !errors.Is(err, fence.ErrStale) && t.Context().Err() == nil; {
							if _, err = leaders[n%2](token(lockPath, n), string(rune('a'+n))); err == nil {
								hasWritten.Store(true)
							}
						}
					})
				}
				waitFor(t, "the leader's first write", hasWritten.Load)
			}
			waitFor(t, "the last leader", func() bool { _, err := leaders[0](token(lockPath, terms), "z"); return err == nil })
			writers.Wait()
			var entries []string
			must(t, s.openGORM(t, unprepared, false).Model(&entry{}).Order("id").Pluck("who", &entries).Error)
			if len(entries) < terms || !slices.IsSortedFunc(entries, func(a, b string) int { return cmp.Compare(a[0], b[0]) }) {
				t.Errorf("got the entries %v, want those of %d leaders in order", entries, terms)
			}
		})
	}
}
