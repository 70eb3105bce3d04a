package leadership

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// leaseBench is a leader's leases without the goroutines that drive them: the test says when a
// confirm round is run and when a tick comes. The cell's own term judges nothing in the time that
// the tests take.
type leaseBench struct {
	t        *testing.T
	testNode *testNode
	term     *Term
	s        *leaseTracker
	id       uint64
	lock     state.HoldID // with a MaxHold, so that there is something of each kind to judge
}

// onLeases runs f on a bench of its own.
func onLeases(t *testing.T, f func(t *testing.T, b *leaseBench)) {
	t.Helper()
	inCell(t, 1, func(t *testing.T, _ *bench, lead *testNode) {
		b := &leaseBench{t: t, testNode: lead, term: New(lead.Node, lead.term.Load().number), id: lead.session(time.Hour, false)}
		t.Cleanup(b.term.End)
		r, err := lead.do(&command.Command{
			Kind: command.KindLock, Session: b.id, Seq: 1, Principal: "n0", Path: "/l", Mode: fence.Exclusive, Hold: uint64((24 * time.Hour).Milliseconds()),
		})
		if err != nil || r.Code != command.OK {
			t.Fatal(r, err)
		}
		b.lock = state.HoldID{Path: "/l", Generation: r.Generation, Session: b.id, Seq: 1}
		b.s = b.term.leases
		now := lead.clock.Mono()
		b.s.mu.sessions.Set(b.id, now)
		b.s.mu.holds.Set(b.hold(), now)
		f(t, b)
	})
}

func (b *leaseBench) hold() state.HoldID { return b.lock }

// confirm runs confirm rounds from now on.
func (b *leaseBench) confirm() {
	b.term.wg.Go(b.term.confirmer.runRounds)
}

func (b *leaseBench) lives() bool {
	_, live := b.testNode.root.Load().Session(b.id)
	return live
}

func (b *leaseBench) held() bool {
	_, held := b.testNode.root.Load().MaxHold(b.hold())
	return held
}

// Nothing that is due is decided, let alone offered, before a confirm round that began after the
// deadline has ended well. (The term in the command would make a deposed leader's decision void,
// but a leader that is cut off with it in its log would have stopped answering KeepAlives for it.)
func TestExpiryNeedsConfirmation(t *testing.T) {
	onLeases(t, func(t *testing.T, b *leaseBench) {
		before := b.testNode.Raft.CommitIndex()
		done := make(chan struct{})
		now := b.testNode.clock.Mono()
		go func() { b.s.expireSessions(now); close(done) }()
		held := make(chan struct{})
		go func() { b.s.endMaxHolds(now); close(held) }()
		time.Sleep(time.Minute)
		b.s.mu.Lock()
		marked := len(b.s.mu.ending)
		b.s.mu.Unlock()
		if marked != 0 || !b.lives() || !b.held() || b.testNode.Raft.CommitIndex() != before {
			t.Fatalf("decided without proof of leadership: %d marked, session lives: %v, lock held: %v", marked, b.lives(), b.held())
		}
		b.confirm()
		<-held
		<-done
		if b.lives() || b.held() {
			t.Error("with the proof it is not decided")
		}
	})
}

// A KeepAlive that was received before a decision puts it off until it is answered, and what it was
// told is true.
func TestKeepAlivePutsExpiryOff(t *testing.T) {
	for _, expireFirst := range []bool{false, true} { // who waits longer is woken first after the round
		onLeases(t, func(t *testing.T, b *leaseBench) {
			answer, done := make(chan []byte, 1), make(chan struct{})
			expire := func() {
				go func() { b.s.expireSessions(b.testNode.clock.Mono()); close(done) }()
				synctest.Wait()
			}
			if expireFirst {
				expire()
			}
			go func() {
				a, err := b.s.serveKeepAlive(context.Background(), &wire.KeepAlive{Sessions: []uint64{b.id}})
				if err != nil {
					t.Error(err)
				}
				answer <- a
			}()
			synctest.Wait()
			if !expireFirst {
				expire()
			}
			b.confirm()
			<-done
			if a := <-answer; len(a) != 1 || a[0] != wire.RenewAlive || !b.lives() {
				t.Fatalf("answered %v, session lives: %v", a, b.lives())
			}
		})
	}
}

// No KeepAlive is answered for a session whose expiry is being offered, also when that began during
// its confirm round.
func TestMarkedSessionIsNotRenewed(t *testing.T) {
	onLeases(t, func(t *testing.T, b *leaseBench) {
		answer := make(chan []byte, 1)
		go func() {
			a, _ := b.s.serveKeepAlive(context.Background(), &wire.KeepAlive{Sessions: []uint64{b.id, 12345}})
			answer <- a
		}()
		synctest.Wait()
		b.s.mu.Lock()
		b.s.mu.ending[b.id] = true
		b.s.mu.Unlock()
		b.confirm()
		if a := <-answer; len(a) != 2 || a[0] != wire.RenewUnknown || a[1] != wire.RenewEnded {
			t.Errorf("answered %v", a)
		}
	})
}

// Only the first acknowledgement starts the count of a holding, and only one of a grant that is
// there.
func TestAcknowledgement(t *testing.T) {
	onLeases(t, func(t *testing.T, b *leaseBench) {
		b.s.mu.holds.Remove(b.hold())
		b.confirm()
		ack := func(h state.HoldID) byte {
			t.Helper()
			a, err := b.s.serveKeepAlive(context.Background(), &wire.KeepAlive{Holds: []wire.Hold{wire.Hold(h)}})
			if err != nil || len(a) != 1 {
				t.Fatal(a, err)
			}
			return a[0]
		}
		received := b.testNode.clock.Mono()
		b.s.mu.now = received // the bench has no ticks
		if a := ack(b.hold()); a != wire.RenewAlive {
			t.Errorf("answered %d", a)
		}
		time.Sleep(time.Minute)
		ack(b.hold())
		if at, ok := b.s.mu.holds.Deadline(b.hold()); !ok || at != received+leaseWithMargin(24*time.Hour) {
			t.Errorf("deadline %v, %v", at-received, ok)
		}
		for name, change := range map[string]func(*state.HoldID){
			"path": func(h *state.HoldID) { h.Path = "/m" }, "generation": func(h *state.HoldID) { h.Generation-- },
			"session": func(h *state.HoldID) { h.Session++ }, "sequence": func(h *state.HoldID) { h.Seq++ },
		} {
			h := b.hold()
			change(&h)
			if a := ack(h); a != wire.RenewEnded {
				t.Errorf("another %s: answered %d", name, a)
			}
		}
		if n := b.s.mu.holds.Len(); n != 1 {
			t.Errorf("%d holdings are counted", n)
		}
	})
}

// The margins are what the argument needs: the cell counts longer than any clock that is within 1 %
// of its own.
func TestCellLease(t *testing.T) {
	for lease, want := range map[time.Duration]time.Duration{
		time.Second:      time.Second + 10*time.Millisecond + 200*time.Millisecond,
		12 * time.Second: 12*time.Second + 120*time.Millisecond + 1200*time.Millisecond,
		time.Millisecond: 201*time.Millisecond + 10*time.Microsecond,
	} {
		if got := leaseWithMargin(lease); got != want {
			t.Errorf("cellLease(%v) = %v, want %v", lease, got, want)
		}
	}
}
