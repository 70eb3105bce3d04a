package queues

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// flushTime is how long a disk write takes while a longQueue is filled.
const flushTime = 300 * time.Millisecond

// longQueue is a cell whose Raft leader is about to have a long queue of writes.
type longQueue struct {
	*chubbytest.Cell
	t                *testing.T
	leader, follower int
	writers          sync.WaitGroup
	stopWriters      context.CancelFunc
}

func withLongQueue(t *testing.T, f func(t *testing.T, q *longQueue)) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout = 500 * time.Millisecond })
		q := &longQueue{Cell: cell, t: t, leader: cell.Index(cell.Leader()), follower: follower(cell), stopWriters: func() {}}
		for _, node := range cell.Nodes() {
			q.openSession(node.Client)
		}
		defer q.drain()
		f(t, q)
	})
}

func (q *longQueue) openSession(client *chubby.Client) *chubby.Client {
	_, err := client.Set(q.t.Context(), "/first", nil)
	must(q.t, err)
	return client
}

// dialOnly returns a remote client that knows only node i.
func (q *longQueue) dialOnly(i, maxRetries int) *chubby.Client {
	addr := q.Leader().Status().Members[i].Addr
	return q.openSession(q.DialWith(func(o *chubby.DialOptions) { o.Addrs, o.MaxRetries = []string{addr}, maxRetries }))
}

// moveHome has a remote client that knows all nodes send its calls to node i.
func (q *longQueue) moveHome(client *chubby.Client, i int) *chubby.Client {
	q.CutClients((i + 1) % 3)
	q.CutClients((i + 2) % 3)
	q.openSession(client)
	q.Heal()
	time.Sleep(10 * time.Second) // the other connections recover
	return client
}

// fill slows the disks down, and has the Raft leader keep about wait of its own writes in its queue.
func (q *longQueue) fill(wait time.Duration) {
	for i := range 3 {
		q.SlowDisk(i, flushTime)
	}
	var ctx context.Context
	ctx, q.stopWriters = context.WithCancel(q.t.Context())
	leader, value := q.Node(q.leader), make([]byte, 65<<10) // one value fills an entry
	for range wait / flushTime {
		q.writers.Go(func() {
			for ctx.Err() == nil {
				if _, err := leader.Set(ctx, "/import", value); err != nil {
					return
				}
			}
		})
	}
	time.Sleep(flushTime)
}

// speedUp undoes fill.
func (q *longQueue) speedUp() {
	q.stopWriters()
	for i := range 3 {
		q.SlowDisk(i, 0)
	}
}

// drain undoes fill, and waits until the queue is empty.
func (q *longQueue) drain() {
	q.speedUp()
	q.writers.Wait()
	time.Sleep(5 * time.Second)
}

var writeCalls = map[string]func(ctx context.Context, client *chubby.Client, name string) error{
	"Set": func(ctx context.Context, client *chubby.Client, name string) error {
		_, err := client.Set(ctx, "/"+name, nil)
		return err
	},
	"Lock": func(ctx context.Context, client *chubby.Client, name string) error {
		_, err := client.Lock(ctx, "/"+name)
		return err
	},
	"NewSession": func(ctx context.Context, client *chubby.Client, _ string) error {
		_, err := client.NewSession(ctx, chubby.SessionOptions{})
		return err
	},
}

// Forwarded and remote writes wait no longer than the Raft leader's own, although the wait exceeds every
// timeout on their way.
func TestLongQueueServesEveryCaller(t *testing.T) {
	for _, oneWay := range []time.Duration{time.Millisecond / 2, 35 * time.Millisecond} {
		t.Run(fmt.Sprint("round trip ", 2*oneWay), func(t *testing.T) {
			withLongQueue(t, func(t *testing.T, q *longQueue) {
				clients := map[string]*chubby.Client{
					"a follower":                q.Node(q.follower).Client,
					"a client of the leader":    q.dialOnly(q.leader, 0),
					"a client of a follower":    q.dialOnly(q.follower, 0),
					"a client with MaxRetries":  q.dialOnly(q.follower, 10),
					"a client of three members": q.openSession(q.Dial()),
				}
				q.Delay(oneWay, oneWay)
				q.fill(10 * time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				var calls sync.WaitGroup
				for who, client := range clients {
					for name, call := range writeCalls {
						calls.Go(func() {
							if err := call(ctx, client, who+name); err != nil {
								t.Errorf("%s of %s: %v", name, who, err)
							}
						})
						// Of two openings that overtake each other at a member, one needs a new ID and a second turn.
						time.Sleep(time.Millisecond)
					}
				}
				began := time.Now()
				must(t, writeCalls["Set"](ctx, q.Node(q.leader).Client, "own"))
				own := time.Since(began)
				calls.Wait()
				if took := time.Since(began); own < wire.EstablishTime+wire.CallTime || took > own+2*time.Second {
					t.Errorf("the calls took up to %v, and the Raft leader's own %v", took, own)
				}
				for i, node := range q.Nodes() {
					if _, timeouts := countWrites(node); timeouts != 0 {
						t.Errorf("node %d has counted %d timeouts", i, timeouts)
					}
				}
			})
		})
	}
}

// A client whose only member lags far behind still gets its write through, as one request.
func TestLongQueueServesClientOfLaggingMember(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		client := q.dialOnly(q.follower, 0)
		q.fill(12 * time.Second)
		q.SlowDisk(q.follower, 3*time.Second)
		before, _ := countWrites(q.Node(q.follower))
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		must(t, writeCalls["Set"](ctx, client, "value"))
		if requests, timeouts := countWrites(q.Node(q.follower)); requests-before != 1 || timeouts != 0 {
			t.Errorf("got %d requests and %d timeouts, want 1 and 0", requests-before, timeouts)
		}
	})
}

// A write that uses up MaxRetries, or whose session ends, is withdrawn from the Raft leader's queue: it
// returns a certain error in time, and is never executed.
func TestLongQueueRefusesWithCertainty(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		ctx, hasty := t.Context(), q.dialOnly(q.leader, 2)
		session, err := q.dialOnly(q.leader, 0).NewSession(ctx, chubby.SessionOptions{})
		must(t, err)
		q.fill(15 * time.Second)
		began := time.Now()
		check := func(err, want error) {
			if took := time.Since(began); !errors.Is(err, want) || errors.Is(err, chubby.ErrUncertain) || took.Round(time.Second) != 3*wire.AnswerTime {
				t.Errorf("got %v after %v, want a certain %v after %v", err, took, want, 3*wire.AnswerTime)
			}
		}
		var calls sync.WaitGroup
		calls.Go(func() {
			_, err := hasty.Set(ctx, "/refused", nil)
			check(err, chubby.ErrNoQuorum)
		})
		calls.Go(func() {
			_, err := session.Create(ctx, "/refused", nil, chubby.CreateOptions{})
			check(err, chubby.ErrSessionExpired)
		})
		time.Sleep(2*wire.AnswerTime + 100*time.Millisecond)
		must(t, session.Close(ctx))
		calls.Wait()
		q.drain()
		if _, err := q.Leader().Get(ctx, "/refused"); !errors.Is(err, chubby.ErrNotFound) {
			t.Errorf("Get of the refused key: got %v, want ErrNotFound", err)
		}
	})
}

// An opening that a follower has forwarded, and that uses up MaxRetries, returns ErrUncertain.
func TestLongQueueLeavesForwardedOpeningUncertain(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		client := q.dialOnly(q.follower, 1)
		q.fill(15 * time.Second)
		_, err := client.NewSession(t.Context(), chubby.SessionOptions{})
		if !errors.Is(err, chubby.ErrUncertain) || errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want ErrUncertain and no cancellation", err)
		}
	})
}

// The lease of a session counts from before its opening waited, as the cell may have opened it at once.
func TestLongQueueDoesNotExtendLease(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		const lease = 30 * time.Second // the first renewal is due after the opening has returned
		client := q.dialOnly(q.follower, 0)
		q.fill(3 * time.Second) // A longer opening would end with a renewal.
		began := time.Now()
		session, err := client.NewSession(t.Context(), chubby.SessionOptions{Lease: lease})
		must(t, err)
		q.CutClients(q.follower)
		defer q.Heal()
		q.drain()
		<-session.Context().Done()
		if took := time.Since(began); took > lease {
			t.Errorf("the session was active for %v after the call, want at most %v", took, lease)
		}
	})
}

// A follower's write returns soon after its session was closed, although the follower cannot withdraw it.
func TestLongQueueReleasesCallerOfClosedSession(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		session, err := q.Node(q.follower).NewSession(t.Context(), chubby.SessionOptions{})
		must(t, err)
		q.fill(15 * time.Second)
		q.writers.Go(func() {
			time.Sleep(time.Second)
			_ = session.Close(t.Context())
		})
		began := time.Now()
		_, err = session.Create(t.Context(), "/member", nil, chubby.CreateOptions{Ephemeral: true})
		if took := time.Since(began); !errors.Is(err, chubby.ErrUncertain) || took > 7*time.Second {
			t.Errorf("got %v after %v, want ErrUncertain within 7s", err, took)
		}
	})
}

// A remote write returns soon after its session was closed, although hanging disks hide that from the member.
func TestProlongedWriteEndsWithItsSession(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		session, err := q.dialOnly(q.follower, 0).NewSession(t.Context(), chubby.SessionOptions{})
		must(t, err)
		for i := range 3 {
			q.StallDisk(i)
			defer q.Resume(i)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		q.writers.Go(func() {
			time.Sleep(time.Second)
			brief, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_ = session.Close(brief)
		})
		began := time.Now()
		_, err = session.Lock(ctx, "/lock")
		if took := time.Since(began); err == nil || took > 2*time.Second+2*wire.CallTime {
			t.Errorf("got %v after %v, want an error within %v", err, took, 2*time.Second+2*wire.CallTime)
		}
	})
}

// A remote session works although its opening has waited for longer than its lease and grace period.
func TestProlongedOpeningReturnsLiveSession(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		client := q.dialOnly(q.follower, 0)
		q.fill(10 * time.Second)
		session, err := client.NewSession(t.Context(), chubby.SessionOptions{Lease: 6 * time.Second, Grace: time.Second})
		must(t, err)
		q.drain()
		_, err = session.Lock(t.Context(), "/lock")
		must(t, err)
	})
}

// The renewal that ends a long opening counts from its sending, as the cell's lease began before the response.
func TestProlongedOpeningDoesNotExtendLease(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		const lease, oneWay = 30 * time.Second, 35 * time.Millisecond
		client := q.dialOnly(q.follower, 0)
		q.Delay(oneWay, oneWay)
		q.fill(10 * time.Second)
		session, err := client.NewSession(t.Context(), chubby.SessionOptions{Lease: lease})
		must(t, err)
		returned := time.Now()
		q.CutClients(q.follower)
		defer q.Heal()
		q.drain()
		<-session.Context().Done()
		if took, want := time.Since(returned), lease-2*oneWay; took > want {
			t.Errorf("the session was active for %v after the call had returned, want at most %v", took, want)
		}
	})
}

// Many openings that end together return their sessions quickly, although a member takes only a few renewals at once.
func TestProlongedOpeningsKeepTheirSessions(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, oneWay := range []time.Duration{time.Millisecond / 2, 35 * time.Millisecond} {
		t.Run(fmt.Sprint("round trip ", 2*oneWay), func(t *testing.T) {
			withLongQueue(t, func(t *testing.T, q *longQueue) {
				client := q.dialOnly(q.follower, 1) // The prolongation uses up the only retry.
				q.Delay(oneWay, oneWay)
				for i := range 3 {
					q.StallDisk(i)
				}
				const hang = wire.EstablishTime + time.Second
				ctx, cancel := context.WithTimeout(t.Context(), hang+2*time.Second)
				defer cancel()
				var calls sync.WaitGroup
				for range 200 {
					calls.Go(func() {
						if _, err := client.NewSession(ctx, chubby.SessionOptions{}); err != nil {
							t.Error(err)
						}
					})
				}
				time.Sleep(hang)
				for i := range 3 {
					q.Resume(i)
				}
				calls.Wait()
			})
		})
	}
}

// faultyUplink calls the function loses before each write, and drops the bytes if it returns true.
type faultyUplink struct {
	chubby.Network
	loses func(addr string) bool
}

type faultyConn struct {
	net.Conn
	addr  string
	loses func(addr string) bool
}

func (n faultyUplink) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &faultyConn{c, addr, n.loses}, nil
}

func (c *faultyConn) Write(b []byte) (int, error) {
	if c.loses(c.addr) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// A write keeps its place in the queue if its member responds late to one contact check.
func TestProlongedWriteSurvivesLateContactCheck(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		home := q.Leader().Status().Members[q.leader].Addr
		var pausedUntil atomic.Int64
		pause := func(addr string) bool {
			if addr == home {
				time.Sleep(time.Until(time.Unix(0, pausedUntil.Load())))
			}
			return false
		}
		client := q.moveHome(q.DialWith(func(o *chubby.DialOptions) { o.Network = faultyUplink{o.Network, pause} }), q.leader)
		const wait = 12 * time.Second
		q.fill(wait)
		// The pause begins just before the member's second push, which causes a check.
		time.AfterFunc(2*wire.AnswerTime-100*time.Millisecond, func() { pausedUntil.Store(time.Now().Add(1500 * time.Millisecond).UnixNano()) })
		began := time.Now()
		must(t, writeCalls["Set"](t.Context(), client, "value"))
		if took, want := time.Since(began), wait+4*flushTime; took > want {
			t.Errorf("Set took %v, want at most %v", took, want)
		}
	})
}

// A client leaves a member that no longer hears it, although that member still prolongs an earlier write.
func TestProlongedWriteDoesNotKeepClientAtDeafMember(t *testing.T) {
	withLongQueue(t, func(t *testing.T, q *longQueue) {
		deaf := new(atomic.Value)
		isDeaf := func(addr string) bool { return deaf.Load() == addr }
		client := q.moveHome(q.DialWith(func(o *chubby.DialOptions) { o.Network = faultyUplink{o.Network, isDeaf} }), q.leader)
		lock, err := client.Lock(t.Context(), "/lock")
		must(t, err)
		q.fill(25 * time.Second)
		q.writers.Go(func() { _, _ = client.Set(t.Context(), "/value", nil) }) // It only causes the pushes.
		time.Sleep(time.Second / 2)
		deaf.Store(q.Leader().Status().Members[q.leader].Addr)
		defer deaf.Store("")
		began := time.Now()
		must(t, lock.Unlock(t.Context()))
		if took, want := time.Since(began), wire.CallTime+wire.AnswerTime+4*flushTime; took > want {
			t.Errorf("Unlock took %v, want at most %v", took, want)
		}
	})
}

// A client leaves a member that fails while it prolongs the client's additions, and each addition is
// executed once.
func TestLongQueueDoesNotKeepClientAtFailedMember(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	faults := map[string]func(q *longQueue, i int) (undo func()){
		"cut off": func(q *longQueue, i int) func() { q.Partition([]int{i}); return q.Heal },
		"frozen":  func(q *longQueue, i int) func() { q.Pause(i); return func() { q.Resume(i) } },
	}
	for name, fail := range faults {
		for distance, role := range []string{"Raft leader", "follower"} {
			t.Run(role+" "+name, func(t *testing.T) {
				withLongQueue(t, func(t *testing.T, q *longQueue) {
					const additions = 10
					member := (q.leader + distance) % 3
					client := q.moveHome(q.Dial(), member)
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					_, err := client.Set(ctx, "/sum", []byte("0"))
					must(t, err)
					q.fill(10 * time.Second)
					var sums sync.Map
					var calls sync.WaitGroup
					for range additions {
						calls.Go(func() {
							sum, err := client.Add(ctx, "/sum", 1, 1000)
							if _, twice := sums.LoadOrStore(sum, true); err != nil || twice || sum > additions {
								t.Errorf("Add returned %d, %v; another Add has the same sum: %v", sum, err, twice)
							}
						})
					}
					time.Sleep(2*wire.AnswerTime + 100*time.Millisecond)
					undo, failedAt := fail(q, member), time.Now()
					q.speedUp()
					calls.Wait()
					if took := time.Since(failedAt); took > wire.CallTime+500*time.Millisecond {
						t.Errorf("the calls ended %v after the fault, want about %v at most", took, wire.CallTime)
					}
					undo()
					q.drain()
					if sum, err := client.Add(ctx, "/sum", 0, 1000); err != nil || sum != additions {
						t.Errorf("the sum is %d, %v, want %d", sum, err, additions)
					}
				})
			})
		}
	}
}

// countWrites returns how many write requests of a node have ended, and how many of them timed out.
func countWrites(node *chubby.Node) (requests, timeouts int) {
	for _, m := range node.Metrics() {
		switch {
		case len(m.Labels) < 2 || m.Labels[1].Value != "write":
		case m.Name == "chubby_request_seconds":
			requests = int(m.Count)
		case m.Name == "chubby_request_timeouts_total":
			timeouts = int(m.Value)
		}
	}
	return requests, timeouts
}
