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

const (
	redisExpiry          = 8 * time.Second // the default of redsync
	redisRenewalInterval = redisExpiry / 3 // redsync leaves renewals to the program
)

// redisSystem is one Redis server with redsync.
func redisSystem() system {
	return system{
		name:          "redis",
		lease:         redisExpiry,
		servers:       1,
		stopSignal:    syscall.SIGTERM,
		findServer:    func() (string, error) { return exec.LookPath("redis-server") },
		prepareServer: prepareRedis,
		lock:          lockRedis,
	}
}

// prepareRedis keeps the default persistence: snapshots, one of them at shutdown, and no
// append-only file.
func prepareRedis(j job) []string {
	return []string{"redis-server", "--bind", j.Host, "--protected-mode", "no", "--dir", j.dataDir()}
}

func lockRedis(ctx context.Context, j job) (grant, error) {
	client := redis.NewClient(&redis.Options{Addr: j.Servers[0] + ":6379"})
	mutex := redsync.New(goredis.NewPool(client)).NewMutex("lock")
	for mutex.LockContext(ctx) != nil {
		// LockContext gives up after 32 tries, which are 50 to 250 ms apart.
	}
	var validUntil atomic.Pointer[time.Time]
	validUntil.Store(new(mutex.Until()))
	go renewRedis(mutex, &validUntil) // it ends with the process at the latest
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
func renewRedis(mutex *redsync.Mutex, validUntil *atomic.Pointer[time.Time]) {
	pause := redisRenewalInterval
	for {
		time.Sleep(pause)
		extended, err := mutex.Extend()
		if extended {
			validUntil.Store(new(mutex.Until()))
			pause = redisRenewalInterval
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
