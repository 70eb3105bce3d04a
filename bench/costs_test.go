package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/cputime"
	"github.com/chubbygo/chubby/internal/test/workload"
	"github.com/chubbygo/chubby/recipes"
)

// atTwoSizes measures a job of size n and of ten times that size. prepare gets a new node without a
// disk each time, and returns the job. Only the job counts.
func atTwoSizes(b *testing.B, unit string, n int, prepare func(b *testing.B, node *chubby.Node, n int) (job func())) {
	for _, n := range []int{n, 10 * n} {
		b.Run(fmt.Sprint(unit, "=", n), func(b *testing.B) {
			b.ReportAllocs()
			var used time.Duration
			for range b.N {
				b.StopTimer()
				node := workload.OpenCell(b, 1, func(o *chubby.Options) {
					o.Dir = ""
					o.HeartbeatTimeout, o.SessionLease = time.Second, time.Minute // A busy machine must end no session.
				})[0]
				job := prepare(b, node, n)
				b.StartTimer()
				before := cputime.Used()
				job()
				used += cputime.Used() - before
				b.StopTimer()
				node.Close()
			}
			b.ReportMetric(float64(used)/float64(b.N), "cpu-ns/op")
		})
	}
}

// together calls f in n goroutines, and stops the benchmark if a call has failed.
func together(b *testing.B, n int, f func(i int) error) {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > 0 {
		b.Fatalf("%d of %d calls have failed, such as: %v", len(errs), n, errs[0])
	}
}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func dialOne(b *testing.B, node *chubby.Node) *chubby.Client {
	return dialClients(b, []*chubby.Node{node}, 1, time.Minute)[0]
}

// BenchmarkCostOfSemaphore lets n callers at once take the n permits of a semaphore.
func BenchmarkCostOfSemaphore(b *testing.B) {
	atTwoSizes(b, "permits", 100, func(b *testing.B, node *chubby.Node, n int) func() {
		seats, err := recipes.NewSemaphore(node.Client, "/seats", n)
		check(b, err)
		return func() {
			together(b, n, func(int) error { _, err := seats.Acquire(b.Context()); return err })
		}
	})
}

// BenchmarkCostOfAccessList makes 1,000 writes of a remote client that is the last of n names on a list.
func BenchmarkCostOfAccessList(b *testing.B) {
	atTwoSizes(b, "names", 1000, func(b *testing.B, node *chubby.Node, n int) func() {
		var list strings.Builder
		for i := range n {
			fmt.Fprintf(&list, "svc-%05d.prod.example\n", i)
		}
		_, err := node.SetACL(b.Context(), "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"})
		check(b, err)
		_, err = node.Set(b.Context(), "/acl/all", []byte(list.String()+"n0\nclient\n"))
		check(b, err)
		client := dialOne(b, node)
		return func() {
			for range 1000 {
				_, err := client.Set(b.Context(), "/config", nil)
				check(b, err)
			}
		}
	})
}

// BenchmarkCostOfGroup lets 40 callers of one remote client read a group of n members at once.
func BenchmarkCostOfGroup(b *testing.B) {
	atTwoSizes(b, "members", 150, func(b *testing.B, node *chubby.Node, n int) func() {
		together(b, n, func(i int) error {
			_, err := node.Create(b.Context(), fmt.Sprint("/web/w", i), []byte("10.0.0.1:80"), chubby.CreateOptions{Ephemeral: true})
			return err
		})
		web, err := recipes.NewGroup(dialOne(b, node), "/web")
		check(b, err)
		return func() {
			together(b, 40, func(int) error {
				members, err := web.Members(b.Context())
				if err == nil && len(members) != n {
					err = fmt.Errorf("got %d members", len(members))
				}
				return err
			})
		}
	})
}

// BenchmarkCostOfCandidates starts n candidates with a Priority in one election, each in a session of
// its own, and lasts until none of them is new any more. That takes 5 s, so only the CPU time counts.
func BenchmarkCostOfCandidates(b *testing.B) {
	atTwoSizes(b, "candidates", 100, func(b *testing.B, node *chubby.Node, n int) func() {
		ctx, stop := context.WithCancel(b.Context())
		var running sync.WaitGroup
		b.Cleanup(running.Wait)
		b.Cleanup(stop)
		return func() {
			together(b, n, func(i int) error {
				s, err := node.NewSession(ctx, chubby.SessionOptions{Name: strconv.Itoa(i)})
				if err == nil {
					running.Go(func() {
						lead := func(ctx context.Context, _ *chubby.Leadership) error { <-ctx.Done(); return nil }
						_ = s.RunLeader(ctx, "/election", nil, lead, chubby.Priority(i%10))
					})
				}
				return err
			})
			for settled := false; !settled; time.Sleep(200 * time.Millisecond) {
				list, _, err := node.Candidates(ctx, "/election")
				check(b, err)
				settled = len(list) == n && !slices.ContainsFunc(list, func(c chubby.Candidate) bool { return c.New })
			}
		}
	})
}

// BenchmarkCostOfLatch lets n callers of one remote client wait at a latch that has 1,000 names, and
// lacks one more.
func BenchmarkCostOfLatch(b *testing.B) {
	atTwoSizes(b, "waiters", 100, func(b *testing.B, node *chubby.Node, n int) func() {
		const names = 1000
		latch, err := recipes.NewCountDownLatch(dialOne(b, node), "/done", names+1)
		check(b, err)
		together(b, names, func(i int) error { return latch.CountDown(b.Context(), strconv.Itoa(i)) })
		return func() {
			together(b, n+1, func(i int) error {
				if i < n {
					return latch.Wait(b.Context())
				}
				time.Sleep(time.Second) // Most waiters have begun by then. The cost is the same for the others.
				return latch.CountDown(b.Context(), "last")
			})
		}
	})
}

// BenchmarkCostOfResumedWatches starts n watches of n keys at an old revision. Each watch has n
// changes of other keys before the one change of its own key.
func BenchmarkCostOfResumedWatches(b *testing.B) {
	atTwoSizes(b, "watches", 500, func(b *testing.B, node *chubby.Node, n int) func() {
		start, err := node.Set(b.Context(), "/start", nil)
		check(b, err)
		for _, dir := range []string{"/other/", "/watched/"} {
			for i := range n {
				_, err := node.Set(b.Context(), dir+strconv.Itoa(i), nil)
				check(b, err)
			}
		}
		return func() {
			for i := range n {
				key := "/watched/" + strconv.Itoa(i)
				for e, err := range node.Watch(b.Context(), key, chubby.WatchOptions{From: start.Revision + 1}) {
					if err == nil && e.Path != key {
						err = errors.New("got an event of " + e.Path)
					}
					check(b, err)
					break
				}
			}
		}
	})
}
