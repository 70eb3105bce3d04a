//go:build unix

package stores

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/chubbygo/chubby/fence"
)

const push = "redis.call('RPUSH', KEYS[1], unpack(ARGV))" // its reply is nil

func startRedis(t *testing.T, args ...string) *redis.Client {
	port := freePorts(t, 1)[0]
	start(t, "redis-server", append([]string{"--bind", "127.0.0.1", "--port", port, "--save", ""}, args...)...)
	admin := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port})
	t.Cleanup(func() { admin.Close() })
	await(t, func(ctx context.Context) error { return admin.Ping(ctx).Err() })
	return admin
}

func redisList(t *testing.T, client redis.UniversalClient) list {
	keys := []string{"{" + t.Name() + "}jobs"}
	record := "{" + t.Name() + "}fence"
	fences := make(map[fence.Sequencer]*RedisFence) // each token is in a process of its own
	return list{
		lead: func(ctx context.Context, token fence.Sequencer) (seen []string, add func(string) error, err error) {
			if fences[token] == nil {
				fences[token] = &RedisFence{Client: client, Record: record}
			}
			f := fences[token]
			reply, err := f.Eval(ctx, token, "return redis.call('LRANGE', KEYS[1], 0, -1)", keys)
			jobs, _ := reply.([]any)
			for _, job := range jobs {
				seen = append(seen, job.(string))
			}
			return seen, func(job string) error {
				_, err := f.Eval(ctx, token, push, keys, job)
				return err
			}, err
		},
		jobs: func() []string {
			jobs, err := client.LRange(t.Context(), keys[0], 0, -1).Result()
			must(t, err)
			return jobs
		},
		repair: func(error) { must(t, client.Del(t.Context(), record).Err()) },
	}
}

func TestRedis(t *testing.T) {
	t.Parallel()
	n := new(network)
	client := redis.NewClient(&redis.Options{Addr: startRedis(t).Options().Addr, Dialer: n.DialContext, ReadTimeout: time.Minute})
	defer client.Close()
	testFaults(t, n, func(t *testing.T) list { return redisList(t, client) })

	t.Run("goroutines share a fence", func(t *testing.T) {
		l := redisList(t, client)
		_, add := l.mustLead(t, grant(epoch, 1))
		var group sync.WaitGroup
		for range 200 {
			group.Go(func() { add("job") })
		}
		if group.Wait(); len(l.jobs()) != 200 {
			t.Errorf("%d of 200 jobs have arrived", len(l.jobs()))
		}
	})
	t.Run("a second fence needs a new token", func(t *testing.T) {
		first, second := redisList(t, client), redisList(t, client)
		_, add := first.mustLead(t, grant(epoch, 1))
		must(t, add("first"))
		_, repeat, err := second.lead(t.Context(), grant(epoch, 1))
		stepsDown(t, err)
		stepsDown(t, repeat("repeated"))
		_, add = second.mustLead(t, grant(epoch, 2))
		must(t, add("next"))
		first.expect(t, "first", "next")
	})
	t.Run("a call whose context has ended sends nothing", func(t *testing.T) {
		l := redisList(t, client)
		ctx, cancel := context.WithCancel(t.Context())
		_, add, err := l.lead(ctx, grant(epoch, 1))
		must(t, err)
		cancel()
		stepsDown(t, add("cancelled"))
		l.expect(t)
	})
	t.Run("a failed script is not undone", func(t *testing.T) {
		f := RedisFence{Client: client, Record: "fence"}
		_, err := f.Eval(t.Context(), grant(epoch, 1), push+" redis.call('INCR', KEYS[1])", []string{"half"}, "job")
		if stepsDown(t, err); client.LLen(t.Context(), "half").Val() != 1 {
			t.Error("the first write is gone")
		}
	})
}

func TestRedisCluster(t *testing.T) {
	t.Parallel()
	admin := startRedis(t, "--cluster-enabled", "yes", "--cluster-port", freePorts(t, 1)[0], "--cluster-announce-ip", "127.0.0.1")
	must(t, admin.ClusterAddSlotsRange(t.Context(), 0, 16383).Err())
	await(t, func(ctx context.Context) error { return admin.Exists(ctx, "key").Err() })
	n := new(network)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{admin.Options().Addr}, Dialer: n.DialContext, ReadTimeout: time.Minute})
	defer client.Close()
	testFaults(t, n, func(t *testing.T) list { return redisList(t, client) })
}
