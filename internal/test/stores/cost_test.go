//go:build unix

package stores

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	redisfence "github.com/chubbygo/chubby/contrib/redis"
)

// BenchmarkRedisEval measures one caller, because the calls of a Guard take turns. The caller alternates with a plain
// RPUSH, and reports the fifth percentile of each, which a busy machine changes far less than the mean or the median.
func BenchmarkRedisEval(b *testing.B) {
	for _, c := range []struct {
		replicas  int
		roundTrip time.Duration // between the primary and its replicas
	}{{0, 0}, {1, 0}, {1, 40 * time.Millisecond}} {
		b.Run(fmt.Sprintf("replicas=%d/distance=%v", c.replicas, c.roundTrip), func(b *testing.B) {
			primary, _ := startReplicated(b, 0)
			port := portOf(primary)
			if c.roundTrip > 0 {
				port = startLink(b, primary.Options().Addr, c.roundTrip/2)
			}
			for range c.replicas {
				startRedis(b, "--replicaof", "127.0.0.1", port)
			}
			awaitStreaming(b, primary, c.replicas)
			guard := redisfence.New("", "/jobs", "fence")
			times := make(map[string][]time.Duration)
			measure := func(name string, call func() error) {
				began := time.Now()
				must(b, call())
				times[name] = append(times[name], time.Since(began))
			}
			for b.Loop() {
				measure("plain", func() error { return primary.RPush(b.Context(), "jobs", "job").Err() })
				measure("fenced", func() error {
					_, err := guard.Eval(b.Context(), primary, grant(epoch, 1), push, []string{"jobs"}, "job")
					return err
				})
			}
			for name, all := range times {
				slices.Sort(all)
				b.ReportMetric(float64(all[len(all)/20]), name+"-p5-ns")
			}
		})
	}
}

// BenchmarkRedisTerm measures the first call of a term, which is every call of a program with a lock for each job.
func BenchmarkRedisTerm(b *testing.B) {
	for _, replicas := range []int{0, 1} {
		primary, _ := startReplicated(b, replicas)
		_, addr := startSentinel(b, primary, replicas)
		generation := uint64(0)
		for _, name := range []string{"direct", "sentinel"} {
			db := primary
			if name == "sentinel" {
				db = redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "jobs", SentinelAddrs: []string{addr}, ContextTimeoutEnabled: true})
				defer db.Close()
			}
			for _, keeping := range []string{"kept", "new"} {
				b.Run(fmt.Sprintf("replicas=%d/client=%s/guard=%s", replicas, name, keeping), func(b *testing.B) {
					guard := redisfence.New("", "/jobs", "fence")
					for b.Loop() {
						if generation++; keeping == "new" {
							guard = redisfence.New("", "/jobs", "fence")
						}
						_, err := guard.Eval(b.Context(), db, grant(epoch, generation), push, []string{"jobs"}, "job")
						must(b, err)
					}
				})
			}
		}
	}
}

// startLink returns a port that forwards to addr, with a delay in each direction.
func startLink(t testing.TB, addr string, delay time.Duration) (port string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var group sync.WaitGroup
	t.Cleanup(func() { listener.Close(); group.Wait() })
	forward := func(from, to net.Conn) {
		type packet struct {
			data []byte
			due  time.Time
		}
		packets := make(chan packet, 1000)
		defer close(packets)
		group.Go(func() {
			defer to.Close()
			for p := range packets {
				time.Sleep(time.Until(p.due))
				to.Write(p.data)
			}
		})
		for err := error(nil); err == nil; {
			data, n := make([]byte, 4096), 0
			n, err = from.Read(data)
			packets <- packet{data[:n], time.Now().Add(delay)}
		}
	}
	group.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", addr)
			if err != nil {
				near.Close()
				continue
			}
			group.Go(func() { forward(near, far) })
			group.Go(func() { forward(far, near) })
		}
	})
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}
