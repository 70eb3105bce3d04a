package redisfence

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	sentinelAddr = "FailoverClient" // what go-redis reports as the address of each client of Sentinel
	questionTime = time.Second      // how long a call waits for Sentinel
)

// optionsClient is a Client, or a wrapper that shows its options.
type optionsClient interface{ Options() *redis.Options }

func usesSentinel(db redis.UniversalClient) bool {
	client, ok := db.(optionsClient)
	return ok && client.Options().Addr == sentinelAddr
}

// asker asks Sentinel for one Guard.
type asker struct {
	overdue chan bool // gets the result of the last question that has outlasted questionTime
}

// askSentinel moves a client of Sentinel to the primary that Sentinel names now, and reports whether that is done.
// go-redis asks only when it connects, and then closes its connections to other servers.
//
// Nobody waits for the end of a slow question. It must continue, because go-redis leaves an unreachable Sentinel
// for the others only while its context lasts. Meanwhile, further questions would wait for the same Sentinel.
func (a *asker) askSentinel(ctx context.Context, db redis.UniversalClient) bool {
	if !usesSentinel(db) || a.overdue != nil && len(a.overdue) == 0 {
		return false
	}
	result := make(chan bool, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		conn, err := db.(optionsClient).Options().Dialer(ctx, "tcp", sentinelAddr)
		result <- err == nil
		if err == nil {
			_ = conn.Close()
		}
	}()
	select {
	case isDone := <-result:
		return isDone
	case <-time.After(questionTime):
		a.overdue = result
	case <-ctx.Done():
	}
	return false
}
