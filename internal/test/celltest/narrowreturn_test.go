package celltest

import (
	"bytes"
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

func withTLS(o *chubby.Options) { o.Secret = bytes.Repeat([]byte("s"), 32) }

// outrunLog writes and compacts until a member that is down needs a snapshot.
func outrunLog(t *testing.T, leader *chubby.Node) {
	t.Helper()
	// Raft repeats the request that it made first. That one must be small, or it is lost on a narrow
	// line before the leader ever tries the snapshot.
	mustSet(t, leader, "/a", "x")
	time.Sleep(time.Second)
	for range 300 {
		mustSet(t, leader, "/a", strings.Repeat("x", 4000))
	}
	if err := leader.Snapshot(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func smallLog(o *chubby.Options) { o.MaxLogBytes = 1 << 20 }

// The leader's large packets are lost, and a member returns that needs a TLS handshake or a snapshot.
// The other two are a majority with a good line, so the leader gives way.
func TestNarrowLeaderGivesWayToAMemberThatReturns(t *testing.T) {
	for name, option := range map[string]func(*chubby.Options){"handshake": withTLS, "snapshot": smallLog} {
		t.Run(name, func(t *testing.T) {
			at := new(atomic.Pointer[string])
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				id, rest := leader.Status().ID, others(3, cell.Index(leader))
				other := cell.Node(rest[1])
				cell.Stop(rest[0])
				if name == "snapshot" {
					outrunLog(t, leader)
				}
				mustSet(t, other, "/small", "0")
				at.Store(&id)
				cell.Restart(rest[0])
				if _, err := other.Set(within(t, 45*time.Second), "/large", make([]byte, 4000)); err != nil {
					t.Errorf("%s leads, and before it was %s: %v", other.Status().LeaderID, id, err)
				}
				at.Store(nil)
			}, option, func(o *chubby.Options) { o.Network = narrow{o.Network, o.ID, at} })
		})
	}
}

// No handshake with a frozen member ends either, but it elects nobody. The leader stays, so that
// reads and locks go on.
func TestNarrowLeaderStaysBesideAFrozenMember(t *testing.T) {
	at, journals := new(atomic.Pointer[string]), new(journals)
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		id, frozen := leader.Status().ID, others(3, cell.Index(leader))[0]
		held := mustLock(t, leader, "/l")
		cell.Pause(frozen)
		at.Store(&id)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if _, err := leader.Set(ctx, "/large", make([]byte, 4000)); err == nil {
			t.Error("the line is not narrow")
		}
		at.Store(nil)
		if told := strings.Count(strings.Join(journals.take(id), "\n"), "leadership given up"); told != 0 {
			t.Errorf("the leader gave way %d times", told)
		}
		if err := context.Cause(held.Context()); err != nil {
			t.Errorf("the lock: %v", err)
		}
	}, journals.options, func(o *chubby.Options) { o.Network = narrow{o.Network, o.ID, at} })
}

// Only the line to the member that needs a snapshot is narrow. The snapshot takes another way.
func TestSnapshotGoesAroundANarrowLine(t *testing.T) {
	at := new(atomic.Pointer[string])
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		far, term := others(3, cell.Index(leader))[0], leader.Status().Term
		line := leader.Status().ID + ">" + cell.Node(far).Status().ID
		cell.Stop(far)
		outrunLog(t, leader)
		at.Store(&line)
		cell.Restart(far)
		if err := cell.Node(far).WaitReady(within(t, 2*time.Minute)); err != nil {
			t.Error(err)
		}
		at.Store(nil)
		if now := leader.Status().Term; now != term {
			t.Errorf("the term went from %d to %d", term, now)
		}
	}, smallLog, func(o *chubby.Options) { o.Network = narrow{o.Network, o.ID, at} })
}
