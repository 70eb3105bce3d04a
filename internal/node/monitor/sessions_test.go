package monitor

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// batches executes batches of commands, as the Raft leader's state machine does.
type batches struct {
	t       *testing.T
	machine *state.Machine
	index   uint64
}

func (b *batches) apply(commands ...command.Command) member.Batch {
	b.t.Helper()
	before := b.machine.State()
	for _, c := range commands {
		b.index++
		if _, err := b.machine.Apply(b.index, 1, command.Append(nil, &c)); err != nil {
			b.t.Fatal(err)
		}
	}
	after, events := b.machine.Publish()
	return member.Batch{Before: before, After: after, Events: events, Current: true, Leads: true}
}

// When many sessions expire at once, the Raft leader logs five of them individually and sums up the
// rest in one line.
func TestMassExpiryLogsFewLines(t *testing.T) {
	b := batches{t: t, machine: state.NewMachine(state.New("test", 1))}
	for id := uint64(1); id <= 9; id++ {
		b.apply(command.Command{Kind: command.KindOpenSession, Session: id, Name: fmt.Sprint("s", id), Lease: 10_000})
	}
	for i, path := range []string{"/e", "/d", "/c", "/b", "/a"} {
		b.apply(command.Command{Kind: command.KindLock, Session: 1, Seq: uint64(i + 1), Path: path, Mode: fence.Exclusive})
	}
	b.apply(
		command.Command{Kind: command.KindLock, Session: 9, Seq: 1, Path: "/e", Mode: fence.Exclusive},
		command.Command{Kind: command.KindLock, Session: 2, Seq: 1, Path: "/shared", Mode: fence.Shared},
		command.Command{Kind: command.KindLock, Session: 9, Seq: 2, Path: "/shared", Mode: fence.Shared},
	)
	batch := b.apply(
		command.Command{Kind: command.KindExpireSessions, Term: 1, Sessions: []uint64{1, 2, 3, 4, 5, 6, 7}},
		// Session 8 only joins the shared holders, so the log must not name it as the next holder.
		command.Command{Kind: command.KindLock, Session: 8, Seq: 1, Path: "/shared", Mode: fence.Shared},
	)
	h := newSlowHandler()
	m := New(Config{Logger: slog.New(h.text)})
	m.Applied(batch)
	want := `level=WARN msg="session expired" name=s1 silent=11.1s locks="/a /b /c and 2 more" next=s9
level=WARN msg="session expired" name=s2 silent=11.1s locks=/shared
level=WARN msg="session expired" name=s3 silent=11.1s
level=WARN msg="session expired" name=s4 silent=11.1s
level=WARN msg="session expired" name=s5 silent=11.1s
level=WARN msg="sessions expired" more=2
`
	if got := h.out.String(); got != want {
		t.Errorf("the log has\n%swant\n%s", got, want)
	}
	past := m.LockHistory.LastHour()
	if len(past) != maxEventsPerMinute || past[0].Who != "s1" || past[0].Path != "/e" || past[0].Locks != 5 || past[maxEventsPerMinute-1].More != 7-maxEventsPerMinute {
		t.Errorf("the history has %+v", past)
	}
	// A follower counts the expiries, but does not log them.
	batch.Leads = false
	m.Applied(batch)
	if strings.TrimPrefix(h.out.String(), want) != "" || m.Expired.All() != 14 {
		t.Errorf("with a follower's, %d sessions are counted, and the log has\n%s", m.Expired.All(), h.out)
	}
}
