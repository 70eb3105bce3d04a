package redisfence

import (
	"context"
	"sync"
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

// questions has the time at which a running question to Sentinel began, by the options of its client.
// It belongs to the process, because a program may make a Guard for each job.
var questions sync.Map

// askSentinel moves a client of Sentinel to the primary that Sentinel names now, and reports whether that is done.
// go-redis asks only when it connects, and then closes its connections to other servers.
//
// A slow question outlasts its call, because go-redis leaves an unreachable Sentinel for the others only while its
// context lasts. Closing the client ends it. Meanwhile, further questions would wait for the same Sentinel.
//
// Even a quick question needs the goroutine, although that costs about 40 µs. go-redis asks under a mutex that ignores
// the context, and so may the user's Dialer, so either could hold up the caller for far longer than its deadline.
// The attempt to connect must be real too, because a Dialer may retry or count the attempts that fail.
func askSentinel(ctx context.Context, db redis.UniversalClient) bool {
	if !usesSentinel(db) {
		return false
	}
	options := db.(optionsClient).Options()
	began, isRunning := questions.LoadOrStore(options, time.Now())
	if isRunning && time.Since(began.(time.Time)) >= questionTime {
		return false
	}
	result := make(chan bool, 1)
	go func() { // also beside a running question, whose response may be too old for this call
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		conn, err := options.Dialer(ctx, "tcp", sentinelAddr)
		if !isRunning {
			questions.Delete(options)
		}
		result <- err == nil
		if err == nil {
			_ = conn.Close()
		}
	}()
	select {
	case isDone := <-result:
		return isDone
	case <-time.After(questionTime):
	case <-ctx.Done():
	}
	return false
}
