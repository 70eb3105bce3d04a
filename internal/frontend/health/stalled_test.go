package health

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// The status names the stalled members and the likely host, and never advises moving the Raft
// leadership to the only stalled follower.
func TestStalledMembersAndLikelyHostAreNamed(t *testing.T) {
	for _, test := range []struct {
		name             string
		change           func(f *fixture)
		spare, why, next string
	}{
		{"one follower", func(f *fixture) { f.status(1).Stalled = true },
			"one may fail", "on web-1; the fault is probably on the host of the Raft leader web-0 or of web-1", "transfer --addrs web-0:8900 web-2"},
		{"both followers of a Raft leader that gives no status", func(f *fixture) {
			f.status(1).Stalled, f.status(2).Stalled = true, true
			f.lose(context.DeadlineExceeded, 0, 0)
		}, "one may fail", "on web-1 and web-2; the fault is probably on the host of the Raft leader web-0", "stop web-0"},
		{"no spare voter", func(f *fixture) {
			f.status(0).Stalled, f.status(1).Stalled = true, true
			f.status(0).Members[2].Voter = false
		},
			"none may fail", "the host of the Raft leader web-0", "check the network of web-0"},
		{"no log", func(f *fixture) { f.status(0).Members[2].GetsNoLog, f.status(2).Stalled = true, true },
			"none may fail", "web-2 gets heartbeats but no log entries from the Raft leader web-0", "check the network of web-2"},
		{"no log for anybody", func(f *fixture) { f.status(0).Members[1].GetsNoLog, f.status(0).Members[2].GetsNoLog = true, true },
			"none may fail", "from the Raft leader web-0", "check the network of web-0"},
	} {
		f := healthy(3)
		test.change(f)
		r := Evaluate(f.answers, f.view)
		if r.State != Degraded || !strings.HasSuffix(r.Summary, ", "+test.spare) ||
			!strings.HasSuffix(r.Findings[0].Text, test.why) || !strings.Contains(r.Next, test.next) {
			t.Errorf("%s: got\n%s\nwant DEGRADED with %q, %q and %q", test.name, r.Text(), test.spare, test.why, test.next)
		}
	}
}

// The next step says where to run the transfer, and keeps the flags without which it would fail.
func TestTransferAdviceNamesHostAndKeepsFlags(t *testing.T) {
	f := healthy(3)
	f.view.Command = "orders chubby --cell orders --secret-file secret"
	want := "on the host of web-0, run " + f.view.Command + " transfer --addrs web-0:8900"
	for stalled := 1; stalled <= 2; stalled++ {
		f.status(stalled).Stalled = true
		if r := Evaluate(f.answers, f.view); !strings.HasPrefix(r.Next, want) {
			t.Errorf("with %d stalled followers, the next step is %q, want %q", stalled, r.Next, want)
		}
	}
}

// A Raft leader that is short of CPU explains its followers' timeouts, so only that is reported.
func TestBusyRaftLeaderIsNoStall(t *testing.T) {
	f := healthy(3)
	f.status(0).Slow = chubby.Slowness{Answer: time.Second, Scheduler: time.Second, Cause: chubby.SlowProcess}
	f.status(1).Stalled = true
	if r := Evaluate(f.answers, f.view); len(r.Findings) != 1 || r.Findings[0].Kind != SlowAnswers {
		t.Errorf("got %+v, want only the slow responses", r.Findings)
	}
}
