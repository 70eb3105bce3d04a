package consensus

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/allocs"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/transport"
)

// descriptors returns the number of open files in this process, or -1 if it cannot count them.
func descriptors() int {
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return -1
	}
	return len(list)
}

// Shutting down a node's network layer leaks no goroutines or file descriptors, even while requests
// between nodes are in progress.
func TestCloseLeaksNoGoroutineOrDescriptor(t *testing.T) {
	if l, err := net.Listen("tcp", "127.0.0.1:0"); err == nil {
		// The first socket of a process also opens Go's network poller, which must not count as a leak.
		_ = l.Close()
	}
	goroutines, files := runtime.NumGoroutine(), descriptors()
	c := newRaftCell(t, nil, 3, func(tc *Config, _ *raft.Config) {
		tc.Security = mustSecurity(t, nil, testSecret, tc.ID)
	})
	l := c.leader()
	c.apply(l, "one")
	c.settle("one")
	var wg sync.WaitGroup
	began := make(chan struct{})
	for _, x := range c.others(l) {
		x.t.Handle(kindHang, func(ctx context.Context, _ transport.PeerInfo, _ []byte) ([]byte, error) {
			began <- struct{}{}
			<-ctx.Done()
			return nil, ctx.Err()
		})
		wg.Go(func() {
			if _, err := l.t.Call(context.Background(), x.t.cfg.Server, kindHang, nil); err == nil {
				t.Error("a call outlived its transport")
			}
		})
		<-began
	}
	c.close()
	wg.Wait()
	for _, x := range c.nodes {
		if err := x.t.Close(); err != nil {
			t.Errorf("second Close: %v", err)
		}
	}
	// Poll, because raft's own timers and goroutines linger for a moment after shutdown.
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if runtime.NumGoroutine() <= goroutines && descriptors() <= files {
			return
		}
		if time.Now().After(end) {
			buf := make([]byte, 1<<20)
			t.Fatalf("%d goroutines and %d files before, %d and %d after:\n%s", goroutines, files,
				runtime.NumGoroutine(), descriptors(), buf[:runtime.Stack(buf, true)])
		}
	}
}

// The transport keeps retrying an AppendEntries request to an unreachable follower until the sender
// stops being that follower's Raft leader.
func TestAppendToDeadPeerWaitsUntilNoLongerNeeded(t *testing.T) {
	// If the call failed instead, hashicorp/raft would back off for up to ten seconds, and would be
	// slow to reach a follower that has come back.
	for _, c := range []struct {
		name string
		end  func(a *Transport, view *fakeRaft)
		want error
		in   time.Duration // how long the calls may take to return after end
	}{
		{"next term", func(a *Transport, _ *fakeRaft) { a.LeaderTerm(4) }, errTermOver, 0},
		{"leads no more", func(a *Transport, _ *fakeRaft) { a.EndTerm(3) }, errTermOver, 0},
		{"removed", func(a *Transport, _ *fakeRaft) { a.SetPeers(nil) }, transport.ErrNotMember, 0},
		{"closed", func(a *Transport, _ *fakeRaft) { _ = a.Close() }, fault.ErrClosed, 0},
		{"raft stepped down", func(_ *Transport, v *fakeRaft) { v.set(raft.Follower, 3, "") }, errTermOver, testHeartbeat},
		{"raft shut down", func(_ *Transport, v *fakeRaft) { v.set(raft.Shutdown, 3, "") }, errTermOver, testHeartbeat},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newTestTransport(t, memnet.New(), "n1", nil)
				a.SetPeers([]raft.Server{{ID: "n2.a", Address: "n2:1"}})
				view := &fakeRaft{}
				view.set(raft.Leader, 3, "n1.a")
				a.Attach(view)
				a.LeaderTerm(3)
				done := make(chan error, 2)
				for _, args := range []*raft.AppendEntriesRequest{appendFrom(a, 3, 0, 0, 0, 3), heartbeatFrom(a, 3)} {
					go func() { done <- a.AppendEntries("n2.a", "n2:1", args, new(raft.AppendEntriesResponse)) }()
				}
				time.Sleep(time.Minute)
				select {
				case err := <-done:
					t.Fatalf("gave up within a minute: %v", err)
				default:
				}
				start := time.Now()
				c.end(a, view)
				for range 2 {
					err := <-done
					if d := time.Since(start); d > c.in {
						t.Errorf("returned after %v, want at most %v", d, c.in)
					}
					if !errors.Is(err, c.want) {
						t.Errorf("got %v, want %v", err, c.want)
					}
				}
				if c.want == errTermOver {
					if err := a.AppendEntries("n2.a", "n2:1", appendFrom(a, 3, 0, 0, 0, 3), new(raft.AppendEntriesResponse)); !errors.Is(err, errTermOver) {
						t.Errorf("another request of that term: got %v", err)
					}
				}
			})
		})
	}
}

func heartbeatFrom(x *Transport, term uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{RPCHeader: headerOf(x), Term: term}
}

// After a network partition heals, a follower hears from the Raft leader within one heartbeat
// timeout.
func TestReturningPeerGetsHeartbeatInTime(t *testing.T) {
	// The heartbeat is sent during the partition, whose length varies from round to round.
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		a, b := newTestTransport(t, net, "n1", nil), newTestTransport(t, net, "n2", nil)
		meet(a, b)
		answers(t, b, func(req *raft.AppendEntriesRequest) *raft.AppendEntriesResponse {
			return &raft.AppendEntriesResponse{Term: req.Term, Success: true}
		})
		for away := range 100 {
			net.Partition([]string{"n1"}, []string{"n2"})
			done := make(chan error, 1)
			go func() {
				done <- a.AppendEntries("n2.a", b.LocalAddr(), heartbeatFrom(a, 3), new(raft.AppendEntriesResponse))
			}()
			time.Sleep(time.Duration(away) * 17 * time.Millisecond)
			net.Heal()
			start := time.Now()
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			if d := time.Since(start); d >= testHeartbeat {
				t.Fatalf("it was away for %d ms, and heard its leader %v later", away*17, d)
			}
		}
	})
}

// A heartbeat that waits for an unreachable peer goes to the peer's new address when the address
// changes.
func TestWaitingHeartbeatUsesNewPeerAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		a, b := newTestTransport(t, net, "n1", nil), newTestTransport(t, net, "n2", nil)
		answers(t, b, func(req *raft.AppendEntriesRequest) *raft.AppendEntriesResponse {
			return &raft.AppendEntriesResponse{Term: req.Term, Success: true}
		})
		a.SetPeers([]raft.Server{{ID: "n2.a", Address: "n2:1"}})
		done := make(chan error, 1)
		go func() { done <- a.AppendEntries("n2.a", "n2:1", heartbeatFrom(a, 3), new(raft.AppendEntriesResponse)) }()
		time.Sleep(time.Minute)
		a.SetPeers([]raft.Server{{ID: "n2.a", Address: b.LocalAddr()}})
		select {
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(testHeartbeat):
			t.Error("it is sent to the old address")
			a.EndTerm(3)
			<-done
		}
	})
}

// A Raft vote request to an unreachable node fails quickly instead of waiting for that node to come
// back.
func TestVotesAndCallsToRemovedPeersFailFast(t *testing.T) {
	// The same holds for the other requests below. The transport keeps retrying AppendEntries only
	// for current members, and n9 is not a member.
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		a := newTestTransport(t, net, "n1", nil)
		a.SetPeers([]raft.Server{{ID: "n2.a", Address: "n2:1"}})
		net.Partition([]string{"n1"})
		for name, f := range map[string]func() error{
			"heartbeat for a removed server": func() error {
				return a.AppendEntries("n9.a", "n9:1", heartbeatFrom(a, 3), new(raft.AppendEntriesResponse))
			},
			"entries for a removed server": func() error {
				return a.AppendEntries("n9.a", "n9:1", appendFrom(a, 3, 0, 0, 0, 3), new(raft.AppendEntriesResponse))
			},
			"vote": func() error {
				return a.RequestVote("n2.a", "n2:1", &raft.RequestVoteRequest{}, new(raft.RequestVoteResponse))
			},
			"pre-vote": func() error {
				return a.RequestPreVote("n2.a", "n2:1", &raft.RequestPreVoteRequest{}, new(raft.RequestPreVoteResponse))
			},
			"timeout now": func() error {
				return a.TimeoutNow("n2.a", "n2:1", &raft.TimeoutNowRequest{}, new(raft.TimeoutNowResponse))
			},
			"pipeline": func() error {
				_, err := a.AppendEntriesPipeline("n2.a", "n2:1")
				return err
			},
		} {
			start := time.Now()
			if err := f(); !errors.Is(err, transport.ErrNotSent) {
				t.Errorf("%s: got %v, want errNotSent", name, err)
			}
			if d := time.Since(start); d > a.controlTimeout {
				t.Errorf("%s: took %v", name, d)
			}
		}
	})
}

// A Raft leader whose disk hangs stops sending heartbeats, so that another node is elected.
func TestStalledLeaderIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stalled atomic.Value
		stalled.Store("")
		c := newRaftCell(t, memnet.New(), 3, func(tc *Config, _ *raft.Config) {
			tc.Disk = stallingDisk{stalled: func() bool { return stalled.Load() == tc.ID }}
		})
		defer c.close()
		l := c.leader()
		c.apply(l, "one")
		stalled.Store(l.id)
		l2 := c.leader(c.others(l)...)
		c.apply(l2, "two")
		stalled.Store("")
		c.settle("one\ntwo")
	})
}

// A Raft leader that freezes long enough to be replaced becomes a follower when it wakes up.
func TestPausedLeaderIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRaftCell(t, memnet.New(), 3)
		defer c.close()
		l := c.leader()
		c.apply(l, "one")
		l.gate.Shut()
		l2 := c.leader(c.others(l)...)
		c.apply(l2, "two")
		time.Sleep(5 * time.Second)
		l.gate.Open()
		c.settle("one\ntwo")
		if l.r.State() == raft.Leader {
			t.Error("the paused node still leads")
		}
	})
}

// A follower that missed compacted entries during a partition catches up through a snapshot of
// several chunks.
func TestLaggingFollowerCatchesUpBySnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		c := newRaftCell(t, net, 3, func(_ *Config, rc *raft.Config) { rc.TrailingLogs = 1 })
		defer c.close()
		l := c.leader()
		f := c.others(l)[0]
		net.Partition([]string{f.id})
		time.Sleep(5 * time.Second) // let the follower's streams time out
		want := make([]string, 20)
		for i := range want {
			want[i] = fmt.Sprintf("%d%s", i, strings.Repeat("x", 100_000))
			c.apply(l, want[i])
		}
		if err := l.r.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		net.Delay(time.Millisecond, 2*time.Millisecond)
		net.Heal()
		c.settle(strings.Join(want, "\n"))
		if got := f.r.Stats()["last_snapshot_index"]; got == "0" {
			t.Error("the follower got entries, not the snapshot")
		}
		want = append(want, "more")
		c.apply(l, "more")
		c.settle(strings.Join(want, "\n"))
	})
}

// When the Raft leader disappears halfway through sending a snapshot, the follower soon stops
// waiting for the rest and accepts entries from the new leader.
func TestFollowerAbandonsSnapshotWhenSenderDisappears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		f, stop := lone(t, net)
		defer stop()
		a := newTestTransport(t, net, "n1", nil)
		req := &raft.InstallSnapshotRequest{RPCHeader: headerOf(a), SnapshotVersion: 1, Term: 2, LastLogIndex: 9, LastLogTerm: 1, Size: 10 << 20,
			Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "n2.a", Address: "x"}}}), ConfigurationIndex: 1}
		src := &stuckReader{left: 1 << 20, stuck: make(chan struct{}), free: make(chan struct{})}
		done := make(chan error, 1)
		go func() {
			done <- a.InstallSnapshot("n2.a", f.t.LocalAddr(), req, new(raft.InstallSnapshotResponse), src)
		}()
		<-src.stuck
		time.Sleep(time.Second) // let raft read the first MiB and wait for the rest
		net.Partition([]string{"n1"})
		start := time.Now()
		c := newTestTransport(t, net, "n3", nil)
		var resp raft.AppendEntriesResponse
		if err := c.AppendEntries("n2.a", f.t.LocalAddr(), appendFrom(c, 3, 1, 1, 0, 3), &resp); err != nil || !resp.Success {
			t.Errorf("next leader: %+v, %v", resp, err)
		}
		if d := time.Since(start); d > 2*f.t.Silence() {
			t.Errorf("raft was held up for %v", d)
		}
		close(src.free)
		if err := <-done; err == nil {
			t.Error("the snapshot arrived")
		}
	})
}

// stuckReader returns left bytes, and then closes stuck. It blocks until free is closed, and fails.
type stuckReader struct {
	left        int
	stuck, free chan struct{}
}

func (r *stuckReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		close(r.stuck)
		<-r.free
		return 0, errors.New("nothing more")
	}
	n := min(len(p), r.left)
	r.left -= n
	return n, nil
}

// The transport refuses log entries that would make raft panic.
func TestEntriesThatWouldPanicRaftAreRefused(t *testing.T) {
	a := &Transport{Transport: new(transport.Transport)}
	for name, change := range map[string]func(*raft.AppendEntriesRequest){
		"unknown type":      func(m *raft.AppendEntriesRequest) { m.Entries[0].Type = 77 },
		"deprecated type":   func(m *raft.AppendEntriesRequest) { m.Entries[0].Type = raft.LogAddPeerDeprecated },
		"bad configuration": func(m *raft.AppendEntriesRequest) { m.Entries[0].Type = raft.LogConfiguration },
		"gap":               func(m *raft.AppendEntriesRequest) { m.Entries[1].Index++ },
	} {
		m := appendFrom(a, 2, 5, 1, 0, 2, 2)
		if err := checkEntries(m); err != nil {
			t.Fatal(err)
		}
		change(m)
		if err := checkEntries(m); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// The transport rejects an oversized list of Raft members, so that a malicious message cannot
// exhaust a node's memory.
func TestOversizedRaftConfigurationIsRefused(t *testing.T) {
	// Each one-byte nil below decodes to a whole raft.Server, so a few MiB could allocate a GiB.
	for _, size := range []int{MaxConfiguration, 4 << 20} {
		// MessagePack: {"Servers": [nil, nil, ...]}
		b := append([]byte("\x81\xa7Servers\xdd"), 0, 0, 0, 0)
		binary.BigEndian.PutUint32(b[len(b)-4:], uint32(size-len(b)))
		b = append(b, bytes.Repeat([]byte{0xc0}, size-len(b))...)
		done := allocs.Watch(t)
		err := checkConfiguration(b)
		done()
		if fits := size <= MaxConfiguration; fits != (err == nil) {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

// A malformed Raft message from another node does not cause a panic in the node that receives the
// message.
func FuzzDecodeRPC(f *testing.F) {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n1.a")}
	conf := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "n1.a", Address: "h:1"}}})
	f.Add(byte(wire.TypeAppend), wire.Encode(nil, &raft.AppendEntriesRequest{RPCHeader: header, Term: 1, LeaderCommitIndex: 1, Entries: []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: conf}}}))
	f.Add(byte(wire.TypeVote), wire.Encode(nil, &raft.RequestVoteRequest{RPCHeader: header, Term: 1}))
	f.Add(byte(wire.TypePreVote), wire.Encode(nil, &raft.RequestPreVoteRequest{RPCHeader: header, Term: 1}))
	f.Add(byte(wire.TypeTimeoutNow), wire.Encode(nil, &raft.TimeoutNowRequest{RPCHeader: header}))
	f.Add(byte(wire.TypeSnapshot), wire.Encode(nil, &raft.InstallSnapshotRequest{RPCHeader: header, Term: 1, Configuration: conf}))
	s := &inbound{t: newTestTransport(f, memnet.New(), "n2", nil), from: "n1.a"}
	f.Fuzz(func(t *testing.T, typ byte, b []byte) {
		defer allocs.Watch(t)()
		s.purpose = wire.Control
		if wire.Type(typ) == wire.TypeSnapshot {
			if _, err := s.decodeRPC(wire.TypeSnapshot, b); !errors.Is(err, wire.ErrFrame) {
				t.Errorf("a snapshot on a control stream: %v, want ErrFrame", err)
			}
			s.purpose = wire.Snapshot
		}
		rpc, err := s.decodeRPC(wire.Type(typ), b)
		if err != nil {
			return
		}
		if id := rpc.Command.(raft.WithRPCHeader).GetRPCHeader().ID; string(id) != "n1.a" {
			t.Errorf("n1.a speaks for %q", id)
		}
		if a, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
			for _, l := range a.Entries {
				if l.Type == raft.LogConfiguration {
					raft.DecodeConfiguration(l.Data) // panics if the data is not a valid configuration
				}
			}
		}
	})
}

// A cell commits entries again after each of several one-way and full partitions.
func TestCellRecoversFromRepeatedPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		net.Delay(100*time.Microsecond, 5*time.Millisecond)
		c := newRaftCell(t, net, 3)
		defer c.close()
		var want []string
		for i := range 6 {
			l := c.leader()
			switch i % 3 {
			case 0:
				net.Cut(l.id, c.others(l)[0].id)
			case 1:
				net.Cut(c.others(l)[0].id, l.id)
			case 2:
				net.Partition([]string{l.id})
			}
			time.Sleep(time.Duration(i) * time.Second / 2)
			net.Heal()
			time.Sleep(3 * time.Second)
			text := fmt.Sprint(i)
			want = append(want, text)
			c.apply(c.leader(), text)
			c.settle(strings.Join(want, "\n"))
		}
	})
}

// A whole cell in a bubble, whose clock starts in the year 2000, over TLS made from a secret.
func TestCellOverSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRaftCell(t, memnet.New(), 3, func(tc *Config, _ *raft.Config) {
			tc.Security = mustSecurity(t, nil, testSecret, tc.ID)
		})
		defer c.close()
		c.apply(c.leader(), "one")
		c.settle("one")
	})
}

func TestNodeCannotSpeakForAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		a, b := newTestTransport(t, net, "n1", nil), newTestTransport(t, net, "n2", nil)
		req := &raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n3.a")}, Term: 99}
		go func() { _ = a.RequestVote("n2.a", b.LocalAddr(), req, new(raft.RequestVoteResponse)) }()
		select {
		case rpc := <-b.Consumer():
			t.Errorf("raft was given %+v", rpc.Command)
		case <-time.After(time.Minute):
		}
	})
}
