//go:build linux

package main

import (
	"context"
	"errors"
	"log"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

const redisDefaultExpiry = 8 * time.Second // the default of redsync

// redisSystem is one Redis server with redsync.
func redisSystem(name string, expiry time.Duration) system {
	return system{
		name:          name,
		lease:         expiry,
		servers:       1,
		stopSignal:    syscall.SIGTERM,
		findServer:    func() (string, error) { return exec.LookPath("redis-server") },
		prepareServer: prepareRedis,
		lock:          func(ctx context.Context, j job) (grant, error) { return lockRedis(ctx, j, expiry) },
	}
}

// prepareRedis keeps the default persistence: snapshots, one of them at shutdown, and no
// append-only file.
func prepareRedis(j job) []string {
	return []string{"redis-server", "--bind", j.Host, "--protected-mode", "no", "--dir", j.dataDir()}
}

func lockRedis(ctx context.Context, j job, expiry time.Duration) (grant, error) {
	options := &redis.Options{Addr: j.Servers[0] + ":6379"}
	if expiry < redisDefaultExpiry {
		// With the default timeout, the lock would expire before a broken connection is replaced.
		options.ReadTimeout = expiry / 4
	}
	client := redis.NewClient(options)
	mutex := redsync.New(goredis.NewPool(client)).NewMutex("lock", redsync.WithExpiry(expiry))
	for mutex.LockContext(ctx) != nil {
		// LockContext gives up after 32 tries, which are 50 to 250 ms apart.
	}
	var validUntil atomic.Pointer[time.Time]
	validUntil.Store(new(mutex.Until()))
	// redsync leaves renewals to the program. The goroutine ends with the process at the latest.
	go renewRedis(mutex, expiry/3, &validUntil)
	return grant{
		belief: func() belief {
			switch until := validUntil.Load(); {
			case until == nil:
				return lost
			case time.Now().After(*until):
				return inDoubt
			}
			return held
		},
		release: func() {
			mutex.Unlock()
			client.Close()
		},
	}, nil
}

// renewRedis extends the lock again and again, and stores each new expiry in validUntil. When Redis
// responds that the lock is no longer ours, renewRedis stores nil and returns.
func renewRedis(mutex *redsync.Mutex, interval time.Duration, validUntil *atomic.Pointer[time.Time]) {
	pause := interval
	for {
		time.Sleep(pause)
		extended, err := mutex.Extend()
		if extended {
			validUntil.Store(new(mutex.Until()))
			pause = interval
			continue
		}
		log.Print(err)
		if _, taken := errors.AsType[*redsync.ErrTaken](err); taken {
			validUntil.Store(nil)
			return
		}
		pause = retryPause
	}
}
