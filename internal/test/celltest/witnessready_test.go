package celltest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// gatedRegister is a witness store whose requests first call a gate function, and fail if the gate
// returns an error.
type gatedRegister struct {
	register
	gate atomic.Pointer[func(ctx context.Context, node string, writes bool) error]
}

func (g *gatedRegister) setGate(gate func(ctx context.Context, node string, writes bool) error) {
	g.gate.Store(&gate)
}

func (g *gatedRegister) option(o *chubby.Options) { o.Witness = registerLine{g, o.ID} }

// registerLine is one node's connection to a gatedRegister.
type registerLine struct {
	to   *gatedRegister
	node string
}

func (l registerLine) pass(ctx context.Context, writes bool) error {
	if gate := l.to.gate.Load(); gate != nil && *gate != nil {
		return (*gate)(ctx, l.node, writes)
	}
	return nil
}

func (l registerLine) Load(ctx context.Context) ([]byte, string, error) {
	if err := l.pass(ctx, false); err != nil {
		return nil, "", err
	}
	return l.to.Load(ctx)
}

func (l registerLine) Swap(ctx context.Context, version string, value []byte) error {
	if err := l.pass(ctx, true); err != nil {
		return err
	}
	return l.to.Swap(ctx, version, value)
}

// testPair is a cell of two nodes and a witness. lead is the index of the initial Raft leader, and
// other is the index of the follower.
type testPair struct {
	*chubbytest.Cell
	store       *gatedRegister
	lead, other int
}

// inPair runs f on two nodes and a witness, once the cell tolerates a failure. It crashes all nodes
// afterwards, so f may leave the cell unavailable.
func inPair(t *testing.T, f func(t *testing.T, p testPair), opts ...func(*chubby.Options)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		store := &gatedRegister{register: register{takes: 5 * time.Millisecond}}
		cell := chubbytest.NewCell(t, 2, append([]func(*chubby.Options){store.option}, opts...)...)
		defer func() {
			for _, n := range cell.Nodes() {
				cell.Crash(cell.Index(n))
			}
		}()
		lead := cell.Index(cell.Leader())
		awaitTolerance(t, cell.Node(lead), time.Minute)
		f(t, testPair{cell, store, lead, 1 - lead})
	})
}

// slowHeartbeat makes heartbeats rare, so that minutes of virtual time cost little CPU.
func slowHeartbeat(o *chubby.Options) {
	o.HeartbeatTimeout, o.SessionLease = 5*time.Second, 5*time.Minute
}

func awaitReady(t *testing.T, n *chubby.Node) {
	t.Helper()
	if err := n.WaitReady(within(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
}

// awaitStatus waits until the status of n satisfies is. want describes the condition for the
// failure message.
func awaitStatus(t *testing.T, n *chubby.Node, timeout time.Duration, want string, is func(chubby.Status) bool) {
	t.Helper()
	for began := time.Now(); !is(n.Status()); time.Sleep(max(time.Since(began)/20, time.Millisecond)) {
		if time.Since(began) > timeout {
			s := n.Status()
			t.Fatalf("after %v, want that %s: %s is %s, waits for %q, witness %+v, members %+v", timeout, want, s.ID, s.Role, s.Waits, s.Witness, s.Members)
		}
	}
}

func awaitTolerance(t *testing.T, leader *chubby.Node, timeout time.Duration) {
	t.Helper()
	awaitStatus(t, leader, timeout, "one node may fail", func(s chubby.Status) bool { return s.Tolerated == 1 })
}

// In a two-node cell with a working external tie-breaker, a follower that reports ready can take
// over even if the Raft leader crashes the next instant.
func TestReadyPairSurvivesImmediateLeaderCrash(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	promises := map[string]func(t *testing.T, p testPair){
		"WaitReady": func(t *testing.T, p testPair) { awaitReady(t, p.Node(p.other)) },
		"Ready": func(t *testing.T, p testPair) {
			awaitStatus(t, p.Node(p.other), time.Minute, "it is ready", func(s chubby.Status) bool { return s.Ready })
		},
		"Tolerated": func(t *testing.T, p testPair) { awaitTolerance(t, p.Node(p.lead), time.Minute) },
	}
	for name, promise := range promises {
		cash := func(t *testing.T, p testPair) {
			promise(t, p)
			p.Crash(p.lead)
			mustSet(t, p.Node(p.other), "/a", "2")
		}
		t.Run(name+" in a new cell", func(t *testing.T) {
			store := &gatedRegister{register: register{takes: 50 * time.Millisecond}}
			inBubble(t, 2, func(t *testing.T, cell *chubbytest.Cell) {
				awaitStatus(t, cell.Node(0), time.Minute, "a node leads", func(s chubby.Status) bool { return s.LeaderID != "" })
				p := testPair{cell, store, 0, 1}
				if cell.Node(0).Status().LeaderID == "n1" {
					p.lead, p.other = 1, 0
				}
				cash(t, p)
			}, store.option)
		})
		t.Run(name+" after a restart", func(t *testing.T) {
			inPair(t, func(t *testing.T, p testPair) {
				p.Crash(p.other)
				mustSet(t, p.Node(p.lead), "/a", "1")
				p.Restart(p.other)
				cash(t, p)
			})
		})
		t.Run(name+" after partitions", func(t *testing.T) {
			inPair(t, func(t *testing.T, p testPair) {
				for range 3 {
					p.Heal()
					time.Sleep(time.Second)
					p.Partition([]int{0}, []int{1})
					time.Sleep(time.Second)
				}
				p.lead = p.Index(p.Leader())
				p.other = 1 - p.lead
				p.Heal()
				cash(t, p)
			})
		})
	}
}

// When a network partition splits a two-node cell, neither node reports ready until an external
// tie-breaker has chosen which node keeps serving.
func TestPairIsNotReadyWhileWaitingForSlowPeer(t *testing.T) {
	t.Parallel()
	const heartbeat = 200 * time.Millisecond
	inPair(t, func(t *testing.T, p testPair) {
		p.Partition([]int{0}, []int{1})
		time.Sleep(3 * heartbeat)
		p.Heal()
		time.Sleep(8 * heartbeat)
		p.lead = p.Index(p.Leader())
		awaitTolerance(t, p.Node(p.lead), time.Second)
		awaitReady(t, p.Node(1-p.lead))

		p.Partition([]int{0}, []int{1})
		time.Sleep(2 * heartbeat)
		for _, n := range p.Nodes() {
			// Until the witness has chosen, a node cannot know whether its peer has taken over.
			if s := n.Status(); s.Ready && len(s.Witness.Holders) != 1 {
				t.Errorf("%s is %s and ready, with the witness %+v", s.ID, s.Role, s.Witness)
			}
		}
	}, func(o *chubby.Options) { o.HeartbeatTimeout = heartbeat })
}

// The nodes of a two-node cell still report ready while the external store that serves as their
// tie-breaker is down.
func TestWitnessOutageLeavesNodesReady(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		p.store.change(func() { p.store.down = true })
		time.Sleep(time.Minute)
		for _, n := range p.Nodes() {
			if s := n.Status(); !s.Ready || s.Tolerated != 0 || s.Witness.Trouble == "" {
				t.Errorf("%s: ready %v, tolerated %d, trouble %q", s.ID, s.Ready, s.Tolerated, s.Witness.Trouble)
			}
		}
		// A node that restarts during the outage also becomes ready.
		p.Restart(p.other)
		awaitReady(t, p.Node(p.other))
	}, slowHeartbeat)
}

// A rolling update can add an external tie-breaker (the witness) to a two-node cell, so that the
// cell survives the crash of one node.
func TestRollingUpdateAddsWitness(t *testing.T) {
	t.Parallel()
	store, updated := new(gatedRegister), make(map[string]bool)
	inBubble(t, 2, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		for _, i := range []int{1 - lead, lead} {
			updated[fmt.Sprint("n", i)] = true
			cell.Restart(i)
			awaitReady(t, cell.Node(i))
		}
		cell.Crash(1 - lead)
		mustSet(t, cell.Node(lead), "/a", "1")
	}, func(o *chubby.Options) {
		if updated[o.ID] {
			store.option(o)
		}
	})
}

// In a two-node cell that uses an external store as a tie-breaker, a node's status shows an error
// if the store denies that node write access.
func TestNodeReportsMissingWriteAccessToWitness(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, restart := range []bool{true, false} {
		inPair(t, func(t *testing.T, p testPair) {
			p.store.setGate(func(_ context.Context, node string, writes bool) error {
				if writes && node == fmt.Sprint("n", p.other) {
					return errors.New("access denied")
				}
				return nil
			})
			if restart {
				p.Restart(p.other)
				err := p.Node(p.other).WaitReady(within(t, time.Minute))
				if err == nil || !strings.Contains(err.Error(), "access denied") {
					t.Errorf("WaitReady = %v, want the store's refusal", err)
				}
			} else {
				time.Sleep(12 * time.Minute)
			}
			for range 10 { // successful reads of the witness must not clear the write error
				time.Sleep(7 * time.Second)
				s, tolerated := p.Node(p.other).Status(), p.Node(p.lead).Status().Tolerated
				if s.Witness.Trouble != "access denied" || s.Ready == restart || tolerated != 0 {
					t.Fatalf("restart %v: trouble %q, ready %v, tolerated %d", restart, s.Witness.Trouble, s.Ready, tolerated)
				}
			}
			p.store.setGate(nil)
			awaitTolerance(t, p.Node(p.lead), time.Minute)
		}, slowHeartbeat)
	}
}

// In a two-node cell under constant writes, a restarted follower with a slow disk still catches up
// far enough to take over from the Raft leader.
func TestPairRegainsToleranceWithSlowDiskUnderLoad(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ disk, pause time.Duration }{
		{20 * time.Millisecond, 10 * time.Millisecond},
		{100 * time.Millisecond, 4 * time.Millisecond},
		{200 * time.Millisecond, 2 * time.Millisecond}, // the follower stores fewer entries than the leader writes
	} {
		inPair(t, func(t *testing.T, p testPair) {
			p.Stop(p.other)
			ctx, stop := context.WithCancel(t.Context())
			done := make(chan struct{})
			defer func() { stop(); <-done }()
			go func() {
				defer close(done)
				for ; ctx.Err() == nil; time.Sleep(c.pause) {
					p.Node(p.lead).Set(ctx, "/load", nil)
				}
			}()
			time.Sleep(time.Second)
			p.Restart(p.other)
			p.SlowDisk(p.other, c.disk)
			awaitTolerance(t, p.Node(p.lead), 2*time.Minute)
		})
	}
}

// A follower that restarts every 70 s is not mistaken for a flapping node, which would delay the
// cell's return to fault tolerance.
func TestRareRestartsDoNotCountAsFlapping(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		for range 5 {
			// Restarts over a minute apart must not trigger the backoff for a flapping follower.
			time.Sleep(70 * time.Second)
			p.Stop(p.other)
			mustSet(t, p.Node(p.lead), "/a", "1")
			p.Restart(p.other)
			awaitTolerance(t, p.Node(p.lead), 5*time.Second)
		}
	}, func(o *chubby.Options) { o.HeartbeatTimeout = time.Second })
}
