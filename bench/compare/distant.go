package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// distantOpeners lists the systems that can run with a round trip between their members.
func distantOpeners(roundTrip time.Duration) []opener {
	return []opener{
		{"chubby", func(ctx context.Context, dir string) (system, error) {
			return openChubbyWith(ctx, dir, "chubby", 0, roundTrip)
		}},
		{"etcd-inprocess", func(ctx context.Context, dir string) (system, error) {
			return openEtcdWith(ctx, dir, "etcd-inprocess", roundTrip, connectInProcess)
		}},
	}
}

// distantWorkloads are the rows of a table with a round trip. The restart comes first, because the
// large values of later rows stay in etcd's database, which the restarted member must fetch.
func distantWorkloads() []workload {
	return []workload{
		{op: "catchup", callers: 1, at: atFollower, title: "a restarted member that has missed 10,000 puts serves a get", latency: true, once: catchUp(10_000)},
		{op: "put", callers: 1, at: atLeader, title: "put, 1 caller on the leader, p50", latency: true, prepare: each(put)},
		{op: "put-steady", callers: 128, at: atLeader, title: "put, 500 a second on the leader, p50", latency: true, prepare: steady(500, put)},
		{op: "put", callers: 64, at: atAll, title: "put, 64 callers on all members", prepare: each(put)},
		{op: "get", callers: 1, at: atFollower, title: "linearizable get, 1 caller on a follower, p50", latency: true, prepare: each(get)},
		{op: "get-steady", callers: 128, at: atFollower, title: "linearizable get, 500 a second on a follower, p50", latency: true, prepare: steady(500, get)},
		{op: "lock", callers: 1, at: atFollower, title: "lock and unlock, 1 caller on a follower, p50", latency: true, prepare: lockCycle},
		{op: "handover", callers: 3, at: atAll, title: "lock handover, 1 caller on each member, p50", latency: true, prepare: handOver},
		{op: "put-4KiB", callers: 64, at: atLeader, title: "put of 4 KiB, 64 callers on the leader", prepare: putLarge(4 << 10)},
		{op: "put-64KiB", callers: 64, at: atLeader, title: "put of 64 KiB, 64 callers on the leader", long: true, prepare: putLarge(64 << 10)},
		{op: "put-beside-64KiB", callers: 1 + 64, at: atLeader, title: "a small put beside those of 64 KiB, p50", latency: true, long: true, prepare: putBesideLarge(64 << 10)},
	}
}

// steady makes calls at random times, perSecond on average, whether or not earlier calls have
// returned. Callers that each wait for their response would fall into step and share round trips,
// which independent requests do not. The rate drops if all callers are busy.
func steady(perSecond float64, one func(system, caller) step) func(context.Context, system, []caller) ([]step, func() error, error) {
	return func(ctx context.Context, s system, cs []caller) ([]step, func() error, error) {
		var (
			mu   sync.Mutex
			last time.Time
			gaps = rand.New(rand.NewPCG(2, 0))
		)
		next := func() time.Time {
			mu.Lock()
			defer mu.Unlock()
			if last.IsZero() {
				last = time.Now()
			}
			last = last.Add(time.Duration(gaps.ExpFloat64() / perSecond * float64(time.Second)))
			return last
		}
		return each(func(s system, c caller) step {
			call := one(s, c)
			return func(ctx context.Context) (time.Duration, error) {
				if !sleep(ctx, time.Until(next())) {
					return 0, ctx.Err()
				}
				return call(ctx)
			}
		})(ctx, s, cs)
	}
}

// putBesideLarge counts only the small writes of the first caller, while all other callers write
// values of the given size.
func putBesideLarge(bytes int) func(context.Context, system, []caller) ([]step, func() error, error) {
	return func(ctx context.Context, s system, cs []caller) ([]step, func() error, error) {
		large, cleanup, err := putLarge(bytes)(ctx, s, cs[1:])
		steps := []step{put(s, cs[0])}
		for _, write := range large {
			steps = append(steps, func(ctx context.Context) (time.Duration, error) {
				_, err := write(ctx)
				return uncounted, err
			})
		}
		return steps, cleanup, err
	}
}

// restartable is a system of distantOpeners. stop and start must not overlap with other calls.
type restartable interface {
	system
	network() *network
	// stop shuts a member down cleanly, and keeps its data.
	stop(node int) error
	// start opens a member, and does not wait until the member is ready.
	start(node int) error
}

// catchUp stops a follower, makes the given number of writes, and measures the time from the
// follower's start until it has read the last write.
func catchUp(writes uint64) func(context.Context, system, int) (time.Duration, error) {
	return func(ctx context.Context, sys system, leader int) (time.Duration, error) {
		s, follower := sys.(restartable), (leader+1)%nodes
		err := s.stop(follower)
		// One write at a time, because concurrent writes would share log entries. With a round trip
		// for each of them, that would take minutes.
		s.network().suspended.Store(true)
		for n := uint64(1); n <= writes && err == nil; n++ {
			err = s.Put(ctx, leader, key(0), value(n))
		}
		s.network().suspended.Store(false)
		began := time.Now()
		if err := errors.Join(err, s.start(follower)); err != nil { // later workloads need the follower
			return 0, err
		}
		got, err := firstRead(ctx, s, follower, key(0))
		if err == nil && got != value(writes) {
			err = fmt.Errorf("the restarted member read %.20q, want %.20q", got, value(writes))
		}
		return time.Since(began), err
	}
}

// firstRead returns the result of the first Get that succeeds. It starts another Get every 50 ms,
// so that the timeout of a call which came too early does not count.
func firstRead(ctx context.Context, s system, node int, key string) (string, error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	read := make(chan string, 1)
	for {
		wg.Go(func() {
			if v, err := s.Get(ctx, node, key); err == nil {
				select {
				case read <- v:
				default:
				}
			}
		})
		select {
		case v := <-read:
			return v, nil
		case <-ctx.Done():
			return "", context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
}
