package sqlfence_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
	"github.com/chubbygo/chubby/internal/test/fakesql"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var (
	firstSeed = flag.Int("seed", 0, "the first seed of TestDoKeepsRulesUnderRandomLoads")
	seeds     = flag.Int("seeds", 160, "how many seeds TestDoKeepsRulesUnderRandomLoads runs")
)

// Guard.Do keeps these rules under a random load with one disturbance. If a change cannot keep all
// of them, the earlier rule wins.
//
//  1. No former holder commits, and work runs at most once.
//  2. Do returns when its context ends. A timeout matches DeadlineExceeded, and not Canceled.
//  3. Connections, goroutines and waiters in the server stay bounded.
//  4. Calls that begin 10 s after the disturbance succeed, unless a documented limit applies.
func TestDoKeepsRulesUnderRandomLoads(t *testing.T) {
	count := *seeds
	if !slow.Enabled() {
		count = min(count, 3*len(disturbances))
	}
	for seed := *firstSeed; seed < *firstSeed+count; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			plan := drawPlan(random, disturbances[seed%len(disturbances)])
			t.Logf("%+v", plan)
			synctest.Test(t, func(t *testing.T) { newLoad(t, plan).run(random) })
		})
	}
}

var errDeclined = errors.New("the payment was declined")

// randomLoad runs a loadPlan. The lock gets its second holder when the disturbance begins.
type randomLoad struct {
	loadPlan
	t       *testing.T
	server  *fakesql.Server
	guard   *sqlfence.Guard
	callers sync.WaitGroup
	jobs    sync.WaitGroup // the long jobs

	reported sync.Map // the formats of the errors that the test has reported

	active, works  atomic.Int64 // calls that have not returned, and works that have begun
	lastFormerWork atomic.Int64 // the number of the former holder's last work
	replaced       atomic.Bool  // the second holder has the lock
	fenced         atomic.Bool  // the second holder has committed
	disturbsWork   atomic.Bool  // the next work causes the disturbance
	mustSucceed    atomic.Bool
	stopped        atomic.Bool
}

func newLoad(t *testing.T, plan loadPlan) *randomLoad {
	l := &randomLoad{loadPlan: plan, t: t, server: fakesql.New(t)}
	t.Cleanup(l.callers.Wait) // a call that hangs returns only when the test ends
	l.guard = sqlfence.NewPostgres("local", "/payer", 10*time.Second)
	if plan.Driver == driverMySQL {
		l.guard = sqlfence.New("local", "/payer")
	}
	l.server.DB.SetMaxOpenConns(plan.MaxOpen)
	fillPool(t, l.server.DB, plan.MaxIdle)
	l.server.RoundTrip, l.server.ConnectTime = plan.RoundTrip, plan.ConnectTime
	l.server.KeepsWaiters, l.server.IgnoresContext = plan.Driver == driverMySQL, plan.Driver == driverPq
	return l
}

// fillPool gives db n idle connections.
func fillPool(t *testing.T, db *sql.DB, n int) {
	db.SetMaxIdleConns(n)
	for range n {
		conn, err := db.Conn(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
}

func (l *randomLoad) run(random *rand.Rand) {
	l.mustSucceed.Store(l.Disturbance == noDisturbance)
	if l.Disturbance == longJobs {
		l.startLongJobs(3 + random.IntN(2))
	}
	l.startCallers(random)
	l.watchFor(drawBetween(random, l.Timeout, l.Timeout+time.Second))
	l.disturb(random)
	l.watchFor(10 * time.Second)
	l.mustSucceed.Store(l.mustRecover())
	l.watchFor(2 * time.Second)
	l.stopped.Store(true)

	time.Sleep(l.Timeout + l.Spread + 10*time.Second) // a transaction may outlast its call by 10 s
	synctest.Wait()
	if got := l.active.Load(); got > 0 {
		l.report("rule 2: %d calls have not returned 10 s after their contexts ended", got)
	}
	if got := l.server.DB.Stats().InUse; got > l.keptConnections() {
		l.report("rule 3: %d connections are in use 10 s after the last call", got)
	}
}

// report fails the test, once for each format.
func (l *randomLoad) report(format string, args ...any) {
	if _, isRepeated := l.reported.LoadOrStore(format, true); !isRepeated {
		l.t.Errorf(format, args...)
	}
}

// fork returns a source of random numbers for another goroutine.
func fork(random *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(random.Uint64(), 0)) }

func (l *randomLoad) startCallers(random *rand.Rand) {
	for range max(l.Workers, 1) {
		random := fork(random)
		l.callers.Go(func() {
			for !l.stopped.Load() {
				if l.Workers > 0 {
					time.Sleep(drawBetween(random, 0, time.Millisecond))
					l.call(random)
				} else {
					time.Sleep(drawBetween(random, l.Gap-l.Jitter, l.Gap+l.Jitter))
					l.startCall(fork(random))
				}
			}
		})
	}
}

func (l *randomLoad) startCall(random *rand.Rand) { l.callers.Go(func() { l.call(random) }) }

// startLongJobs starts n calls that together work for l.Length. The last ones wait for more than half
// of their time, so their work is the first that the Guard measures.
func (l *randomLoad) startLongJobs(n int) {
	work := l.Length / time.Duration(n)
	for range n {
		l.jobs.Go(func() {
			ctx, cancel := context.WithTimeout(l.t.Context(), l.Length+work/2+l.ConnectTime+20*l.RoundTrip)
			defer cancel()
			// A job may time out, like any call during a disturbance.
			_ = l.guard.Do(ctx, l.server.DB, payerToken, func(*sql.Tx) error {
				time.Sleep(work)
				return nil
			})
		})
	}
	synctest.Wait() // the jobs are first in the queue
}

// disturb returns when the disturbance has ended.
func (l *randomLoad) disturb(random *rand.Rand) {
	switch l.Disturbance { // before the database has seen the second holder
	case slowHolder:
		l.holdRow(random.IntN(2) == 0)
	case longJobs:
		l.jobs.Wait()
	}
	l.replaced.Store(true)
	switch l.Disturbance {
	case slowHolder:
		l.watchFor(l.Length)
	case burst:
		for range 50 {
			l.startCall(fork(random))
			l.watchFor(drawBetween(random, 0, 40*time.Millisecond))
		}
	case stall:
		l.server.Stall(l.Length)
		l.watchFor(l.Length)
	case failover:
		l.server.CutConnections()
		l.watchFor(l.Timeout + l.Spread) // a transaction that had the row keeps it until its deadline
	case slowWork, failoverWork:
		l.disturbsWork.Store(true)
		l.watchFor(l.Gap + l.Jitter + l.Timeout + l.Spread)
	}
}

// holdRow returns when a call without a deadline has the row, which it keeps for l.Length.
func (l *randomLoad) holdRow(sharesGuard bool) {
	waiting, stopWaiting := context.WithCancel(l.t.Context())
	l.callers.Go(func() {
		defer stopWaiting()
		guard, db := l.guard, l.server.DB
		if !sharesGuard {
			guard, db = sqlfence.New("local", "/payer"), sql.OpenDB(l.server)
			defer db.Close()
		}
		err := guard.Do(l.t.Context(), db, payerToken, func(*sql.Tx) error {
			stopWaiting()
			time.Sleep(l.Length)
			return nil
		})
		if err != nil {
			l.report("the slow holder: %v", err)
		}
	})
	<-waiting.Done()
}

// call calls Do once, and checks rules 1, 2 and 4.
func (l *randomLoad) call(random *rand.Rand) {
	l.active.Add(1)
	defer l.active.Add(-1)
	timeout := drawBetween(random, l.Timeout, l.Timeout+l.Spread)
	ctx, cancel := l.newContext(timeout)
	defer cancel()
	token, isFormer := payerToken, !l.replaced.Load() || random.IntN(20) == 0
	if !isFormer {
		token.Generation++
	}
	mustSucceed, returnBy := l.mustSucceed.Load(), time.Now().Add(timeout)

	var number int64
	err := l.guard.Do(ctx, l.server.DB, token, func(tx *sql.Tx) error {
		if number != 0 {
			l.report("rule 1: work runs twice")
		}
		if number = l.works.Add(1); isFormer {
			l.lastFormerWork.Store(number)
		}
		if isFormer && l.fenced.Load() {
			l.report("rule 1: the former holder works after its successor has committed")
		}
		err := l.work(ctx, tx, random, number)
		if time.Now().After(returnBy) {
			returnBy = time.Now() // Do cannot interrupt work
		}
		return err
	})

	if err == nil && !isFormer {
		l.fenced.Store(true)
		if l.lastFormerWork.Load() > number {
			l.report("rule 1: the former holder has worked during its successor's transaction")
		}
	}
	if late := time.Since(returnBy); late > 0 {
		l.report("rule 2: Do returns %v after its context ended", late)
	}
	if err == nil || errors.Is(err, errDeclined) || isFormer && errors.Is(err, fence.ErrStale) {
		return
	}
	if errors.Is(err, context.Canceled) != l.Cancels || errors.Is(err, context.DeadlineExceeded) == l.Cancels {
		l.report("rule 2: Do returns %q, but the error of its context is %v", err, ctx.Err())
	}
	if mustSucceed {
		l.report("rule 4: a call fails long after the disturbance: %v", err)
	}
}

func (l *randomLoad) newContext(timeout time.Duration) (context.Context, context.CancelFunc) {
	if !l.Cancels {
		return context.WithTimeout(context.Background(), timeout)
	}
	ctx, cancel := context.WithCancel(context.Background())
	timer := time.AfterFunc(timeout, cancel)
	return ctx, func() { timer.Stop(); cancel() }
}

// work sends one statement, and then takes its time.
func (l *randomLoad) work(ctx context.Context, tx *sql.Tx, random *rand.Rand, number int64) error {
	length := l.ShortWork
	if number%l.LongEvery == 0 {
		length = l.LongWork
	}
	length = drawBetween(random, length*4/5, length)
	if l.disturbsWork.Swap(false) {
		if l.Disturbance == failoverWork {
			l.server.CutConnections()
			return errDeclined
		}
		length = l.Timeout + l.Spread
	}
	if _, err := tx.ExecContext(ctx, "INSERT"); err != nil {
		return err
	}
	if random.IntN(4) == 0 {
		time.Sleep(length) // some work ignores its context
	} else {
		select {
		case <-time.After(length):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if number%l.FailEvery == 0 {
		return errDeclined
	}
	return nil
}

// watchFor checks rule 3 for the time d. When the test ends, synctest checks that no goroutine is left.
func (l *randomLoad) watchFor(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(min(time.Until(end), 200*time.Millisecond))
		synctest.Wait()
		if got, want := l.server.DB.Stats().InUse, 5+l.keptConnections(); got > want {
			l.report("rule 3: %d connections are in use, want at most %d", got, want)
		}
		// Without a spare connection, a wait for the row is cancelled after 5 s, and stays in MySQL.
		if got := l.server.Waiters.Load(); got > 2 {
			l.report("rule 3: %d statements wait in the server, want at most 2", got)
		}
		if want := 25 + max(l.Workers, int(l.active.Load())) + l.keptConnections(); hasMoreGoroutines(want) {
			l.report("rule 3: there are more than %d goroutines", want)
		}
	}
}

// hasMoreGoroutines reports whether more than limit goroutines run in virtual time.
func hasMoreGoroutines(limit int) bool {
	if runtime.NumGoroutine() <= limit { // cheap, but inexact, and it counts those of other tests
		return false
	}
	stacks := make([]byte, 1<<20)
	return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("synctest bubble")) > limit
}
