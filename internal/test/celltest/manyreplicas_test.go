package celltest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var startReplicas = flag.Int("start-replicas", 10, "the number of replicas in TestManyReplicasStartedTogetherJoinOneCell")

// dialCounter counts the connections that a node tries to open.
type dialCounter struct {
	memnet.Named
	dials *atomic.Int64
}

func (n dialCounter) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.dials.Add(1)
	return n.Named.Dial(ctx, addr)
}

// When many replicas start within one second, they all join the same cell and become ready.
func TestManyReplicasStartedTogetherJoinOneCell(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		network.Delay(500*time.Microsecond, time.Millisecond)
		var hosts []string
		for i := range *startReplicas {
			hosts = append(hosts, fmt.Sprint("n", i))
		}
		network.Name("replicas", hosts...)
		var dials atomic.Int64
		var nodes []*chubby.Node
		began := time.Now()
		for _, host := range hosts {
			n, err := chubby.Open(chubby.Options{
				ID: host, Listen: host + ":1", Join: []string{"replicas:1"}, Expect: 3,
				Network: dialCounter{memnet.Named{Host: network.Host(host)}, &dials},
			})
			if err != nil {
				t.Fatal(err)
			}
			defer n.Close()
			nodes = append(nodes, n)
			time.Sleep(time.Second / time.Duration(len(hosts)))
		}
		for _, n := range nodes {
			if err := n.WaitReady(within(t, time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		// Run the test with -v to see how many connections the replicas opened.
		t.Logf("%d replicas were ready after %v and %d connections", len(nodes), time.Since(began), dials.Load())
		for _, n := range nodes {
			if got, want := n.Status().CellID, nodes[0].Status().CellID; got != want {
				t.Errorf("cell: got %s, want %s", got, want)
			}
		}
	})
}

// When the member list is full, a new replica gets a one-line error that names the limit, and joins
// once another member has left.
func TestFullCellRefusesReplicaWithOneLineError(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		var hosts, addrs []string
		open := func() *chubby.Node {
			// Long IDs fill the member list with few members.
			id := fmt.Sprint(strings.Repeat("r", 240), len(hosts))
			hosts, addrs = append(hosts, id), append(addrs, id+":1")
			o := chubby.Options{
				ID: id, Listen: id + ":1", Join: slices.Clone(addrs[:min(len(addrs), 3)]), Expect: 1,
				HeartbeatTimeout: 2 * time.Second, Network: network.Host(id),
			}
			// Later replicas join as nonvoters, because nonvoters become ready sooner.
			if len(hosts) > 1 {
				o.Expect, o.Nonvoter = 0, true
			}
			n, err := chubby.Open(o)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { n.Close() })
			return n
		}
		var admitted, refused *chubby.Node
		var err error
		for err == nil && len(hosts) < 30 {
			admitted, refused = refused, open()
			err = refused.WaitReady(within(t, 20*time.Second))
		}
		if !errors.Is(err, chubby.ErrOverloaded) || !errors.Is(err, chubby.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("replica %d: got %v, want ErrOverloaded, ErrNoLeader and the context's error", len(hosts), err)
		}
		text := strings.ReplaceAll(err.Error(), hosts[len(hosts)-1], "ID")
		if !strings.Contains(text, "the cell is full") || strings.Contains(text, "founded") || strings.Contains(text, "\n") || len(text) > 300 {
			t.Errorf("got %q, want one short line that says that the cell is full", text)
		}
		if err := admitted.RemoveMember(within(t, time.Minute), hosts[3]); err != nil {
			t.Fatal(err)
		}
		if err := refused.WaitReady(within(t, time.Minute)); err != nil {
			t.Errorf("after a member has left: %v", err)
		}
	})
}

// Only the voters of an idle cell poll its members in search of a second cell. A nonvoter polls too
// when the DNS name has an address that belongs to no member.
func TestIdleReplicasLeavePollsToVoters(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network, hosts := memnet.New(), strings.Fields("a b c d e f g h")
		network.Name("replicas", hosts...)
		dials := make(map[string]*atomic.Int64)
		var last *chubby.Node
		for _, host := range hosts {
			dials[host] = new(atomic.Int64)
			n, err := chubby.Open(chubby.Options{
				ID: host, Listen: host + ":1", Join: []string{"replicas:1"}, Expect: 3, HeartbeatTimeout: time.Second,
				Network: dialCounter{memnet.Named{Host: network.Host(host)}, dials[host]},
			})
			if err != nil {
				t.Fatal(err)
			}
			defer n.Close()
			last = n
		}
		awaitStatus(t, last, 2*time.Minute, "seven of eight replicas vote", func(s chubby.Status) bool {
			return len(s.Members) == 8 && len(memberOf(last).Voters()) == 7
		})
		wantPolls := func(fromNonvoters bool) {
			t.Helper()
			for _, count := range dials {
				count.Store(0)
			}
			time.Sleep(35 * time.Second)
			for _, m := range last.Status().Members {
				if got := dials[m.ID].Load(); (got >= 7) != (m.Voter || fromNonvoters) {
					t.Errorf("%s, voter %v, has opened %d connections", m.ID, m.Voter, got)
				}
			}
		}
		time.Sleep(time.Minute) // A vote may still move to a replica that was added earlier.
		wantPolls(false)
		network.Name("replicas", append(hosts, "other")...)
		wantPolls(true)
	})
}
