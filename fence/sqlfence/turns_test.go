package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// startWorkers starts n fenced calls, which must all succeed.
func startWorkers(t *testing.T, n int, fenced fencedCall, work func(*sql.Tx) error) *sync.WaitGroup {
	workers := new(sync.WaitGroup)
	for range n {
		workers.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			if err := fenced(ctx, work); err != nil {
				t.Error(err)
			}
		})
	}
	return workers
}

// Guard.Do lets one transaction wait for the row, however long the work of another takes, so that
// the next holder never queues behind a long backlog.
func TestOnlyOneGoroutinePerGuardWaitsForRowLock(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		defer startWorkers(t, 12, server.do, workFor(20*time.Second)).Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 19*time.Second)
		defer cancel()
		synctest.Wait()
		if err := server.do(ctx, workFor(0)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a worker with a deadline: got %v, want DeadlineExceeded", err)
		}
		synctest.Wait()
		if got := server.Waiters.Load(); got != 1 {
			t.Errorf("%d transactions wait for the row, want 1", got)
		}
		if got := server.DB.Stats().InUse; got > 2 {
			t.Errorf("%d connections are in use, want at most 2", got)
		}
	})
}

// Calls of Guard.Do run in the order of their arrival.
func TestDoKeepsOrderOfArrival(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		var started atomic.Int64
		for want := range int64(10) {
			defer startWorkers(t, 1, server.do, func(tx *sql.Tx) error {
				if got := started.Add(1) - 1; got != want {
					t.Errorf("call %d ran in position %d", want, got)
				}
				return workFor(1103 * time.Millisecond)(tx)
			}).Wait()
			time.Sleep(70 * time.Millisecond)
		}
	})
}

// Calls that wait for much longer than the idle timeout succeed, whatever the size of the pool.
func TestWaitForRowIsNotIdleTime(t *testing.T) {
	forDoAndCheck(t, func(t *testing.T, server *fakePostgres, fenced fencedCall) {
		for connections := range 5 { // 0 means no limit
			server.DB.SetMaxOpenConns(connections)
			startWorkers(t, 8, fenced, workFor(3*fakeIdleTimeout)).Wait()
		}
	})
}

// Only the calls of Guard.Do that got a dead connection hang, at whichever statement it died.
func TestDoContinuesBesideDeadConnections(t *testing.T) {
	for name, c := range map[string]struct {
		diesAt       string
		dead         int
		refusesProbe bool
		delayMax     time.Duration
	}{
		"row lookup":          {diesAt: "SELECT", dead: 1, delayMax: 3 * time.Second},
		"begin":               {diesAt: "BEGIN", dead: 1, delayMax: 3 * time.Second},
		"settings":            {diesAt: "SET", dead: 1, delayMax: 3 * time.Second},
		"update":              {diesAt: "UPDATE", dead: 1, delayMax: 3 * time.Second},
		"three updates":       {diesAt: "UPDATE", dead: 3, delayMax: 9 * time.Second},
		"without SKIP LOCKED": {diesAt: "UPDATE", dead: 1, refusesProbe: true, delayMax: 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
				server.DiesAt, server.RefusesProbe = c.diesAt, c.refusesProbe
				server.Deaths.Store(int64(c.dead))
				const healthy = 20
				ctx, cancel := context.WithCancel(t.Context())
				var workers sync.WaitGroup
				var committed atomic.Int64
				for range c.dead + healthy {
					workers.Go(func() {
						if server.do(ctx, workFor(0)) == nil {
							committed.Add(1)
						}
					})
				}
				time.Sleep(c.delayMax)
				synctest.Wait()
				if got := committed.Load(); got != healthy {
					t.Errorf("%d transactions committed within %v, want %d", got, c.delayMax, healthy)
				}
				cancel()
				workers.Wait()
			})
		})
	}
}

// Workers that share a Guard do not deadlock if they check a transaction twice, or use two
// databases in the same order.
func TestGuardAllowsNestedCalls(t *testing.T) {
	forDoAndCheck(t, func(t *testing.T, orders *fakePostgres, fenced fencedCall) {
		ledger := newFakePostgres(t, orders.guard)
		startWorkers(t, 8, fenced, func(tx *sql.Tx) error {
			time.Sleep(time.Millisecond) // the other workers queue up
			ctx := t.Context()
			return errors.Join(orders.guard.Check(ctx, tx, fakeToken), ledger.check(ctx, workFor(0)), ledger.do(ctx, workFor(0)))
		}).Wait()
	})
}

// An empty transaction takes four round trips. Each further concurrent transaction adds only the
// one round trip for which it has the row, or with Guard.Do the two round trips of its turn.
func TestGuardOverlapsRoundTrips(t *testing.T) {
	for _, n := range []int{1, 50} {
		t.Run(fmt.Sprint("workers=", n), func(t *testing.T) {
			forDoAndCheck(t, func(t *testing.T, server *fakePostgres, fenced fencedCall) {
				server.RoundTrip = 10 * time.Millisecond
				startWorkers(t, 1, fenced, workFor(0)).Wait() // the first call of a Guard takes longer
				began := time.Now()
				startWorkers(t, n, fenced, workFor(0)).Wait()
				want := 3 + n
				if strings.HasSuffix(t.Name(), "/Do") {
					want = 2 + 2*n
				}
				if got := int(time.Since(began) / server.RoundTrip); got != want {
					t.Errorf("the transactions took %d round trips, want %d", got, want)
				}
			})
		})
	}
}

// All calls of Guard.Do succeed if every connection of the pool is dead, even before the row exists.
func TestDoRecoversFromDeadPool(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		const pooled = 10
		server.DB.SetMaxIdleConns(pooled)
		startWorkers(t, pooled, server.check, workFor(time.Millisecond)).Wait()
		server.LacksRow.Store(true)
		server.Deaths.Store(pooled)
		began := time.Now()
		startWorkers(t, 20, server.do, workFor(0)).Wait()
		if got, want := time.Since(began), (3+pooled)*time.Second+retryPause; got > want {
			t.Errorf("the calls took %v, want at most %v", got, want)
		}
	})
}

// Calls of Guard.Do succeed with few connections, whichever part of the database is slow.
func TestDoUsesFewConnectionsOfSlowDatabase(t *testing.T) {
	for name, c := range map[string]struct {
		slowAt             string
		delay, commitDelay time.Duration
		want               int
	}{
		"everything":         {delay: 5 * time.Second, want: 3},
		"begin":              {slowAt: "BEGIN", delay: 5 * time.Second, want: 3},
		"update":             {slowAt: "UPDATE", delay: 5 * time.Second, want: 3},
		"response to commit": {commitDelay: 30 * time.Second, want: 4},
	} {
		t.Run(name, func(t *testing.T) {
			withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
				server.SlowAt, server.Delay, server.CommitDelay = c.slowAt, c.delay, c.commitDelay
				defer startWorkers(t, 12, server.do, workFor(0)).Wait()
				for range 200 {
					time.Sleep(300 * time.Millisecond)
					synctest.Wait()
					if got := server.DB.Stats().InUse; got > c.want {
						t.Fatalf("%d connections are in use, want at most %d", got, c.want)
					}
				}
			})
		})
	}
}

// Calls of Guard.Do outwait the lock timeout behind each other, but not behind another transaction.
func TestDoReportsLockTimeoutOnlyBehindOtherTransactions(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		server.LockTimeout = time.Second
		startWorkers(t, 4, server.do, workFor(5*time.Second)).Wait()

		defer startWorkers(t, 1, server.check, workFor(5*time.Second)).Wait()
		synctest.Wait()
		if err := server.do(t.Context(), workFor(0)); err == nil {
			t.Error("got no error, want the lock timeout")
		}
	})
}

// Concurrent calls of Guard.Do succeed if the server begins to reject the optional setting.
func TestDoRetriesIfSettingIsRefusedWithUpdate(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		defer startWorkers(t, 1, server.do, workFor(time.Millisecond)).Wait()
		synctest.Wait()
		server.RefusesCheck = true
		startWorkers(t, 4, server.do, workFor(time.Millisecond)).Wait()
	})
}

// Work that hangs beyond the end of its context does not block later calls of Guard.Do.
func TestDoContinuesBesideHungWork(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		var hung sync.WaitGroup
		defer hung.Wait()
		for range 6 {
			ctx, cancel := context.WithCancel(t.Context())
			hung.Go(func() { _ = server.do(ctx, func(*sql.Tx) error { time.Sleep(time.Hour); return nil }) })
			synctest.Wait()
			cancel()
		}
		startWorkers(t, 1, server.do, workFor(0)).Wait()
	})
}

// Fenced calls that wait for their turn leave connections of a small pool to other queries.
func TestWaitingCallsLeavePoolToReads(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		server.DB.SetMaxOpenConns(4)
		defer startWorkers(t, 8, server.do, workFor(200*time.Millisecond)).Wait()
		synctest.Wait()
		began := time.Now()
		if _, err := server.DB.Exec("SELECT 1"); err != nil || time.Since(began) > 0 {
			t.Errorf("a read returned %v after %v, want nil at once", err, time.Since(began))
		}
	})
}

// A call of Guard.Do that waits for long work is not taken for dead, so it starts right after that work.
func TestDoKeepsTurnBehindLongWork(t *testing.T) {
	withFakePostgres(t, func(t *testing.T, server *fakePostgres) {
		began := time.Now()
		startWorkers(t, 2, server.do, workFor(5*time.Second)).Wait()
		if got := time.Since(began); got != 10*time.Second {
			t.Errorf("the calls took %v, want 10s", got)
		}
	})
}
