package redisfence_test

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/chubbygo/chubby"
	redisfence "github.com/chubbygo/chubby/contrib/redis"
)

// The leader bills one order each second. The hash tag {billing} keeps all keys in one slot of a cluster.
func Example() {
	ctx := context.Background()
	db := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS_ADDR"), ContextTimeoutEnabled: true})
	defer db.Close()
	const bill = `local order = redis.call('LPOP', KEYS[1])
		if order then redis.call('RPUSH', KEYS[2], order) end`
	node, err := chubby.Open(chubby.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	guard := redisfence.New(node.Cell(), "/biller", "{billing}fence")
	err = node.RunLeader(ctx, "/biller", nil, func(ctx context.Context, l *chubby.Leadership) error {
		for {
			// Keep the deadline well below your stop timeout, because a shutdown waits for the call.
			callCtx, cancel := context.WithTimeout(l.Context(), 10*time.Second)
			_, err := guard.Eval(callCtx, db, l.Sequencer(), bill, []string{"{billing}orders", "{billing}bills"})
			cancel()
			if err != nil {
				l.StepDown(err) // the write may still arrive, and only the next token fences it off
				return err
			}
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(time.Second):
			}
		}
	})
	log.Print(err)
}
