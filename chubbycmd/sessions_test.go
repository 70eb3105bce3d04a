package chubbycmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/recipes"
)

// openSessions opens n sessions with the given name on the member.
func (d *distantCell) openSessions(n int, name string) []*chubby.Session {
	d.t.Helper()
	list := make([]*chubby.Session, n)
	var wg sync.WaitGroup
	for i := range list {
		wg.Go(func() {
			var err error
			if list[i], err = d.node.NewSession(d.t.Context(), chubby.SessionOptions{Name: name}); err != nil {
				d.t.Error(err)
			}
		})
	}
	if wg.Wait(); d.t.Failed() {
		d.t.FailNow()
	}
	return list
}

// expect runs a command, and checks its exit code and that its output has all parts. A run of spaces
// in the output counts as one space.
func (d *distantCell) expect(line string, wantCode int, parts ...string) (output string) {
	d.t.Helper()
	code, out := d.call(line, nil)
	if code != wantCode {
		d.t.Errorf("chubby %s: got exit code %d, want %d:\n%s", line, code, wantCode, out)
	}
	compact := strings.Join(strings.FieldsFunc(out, func(r rune) bool { return r == ' ' }), " ")
	for _, part := range parts {
		if !strings.Contains(compact, part) {
			d.t.Errorf("chubby %s: %q is not in\n%s", line, part, out)
		}
	}
	return out
}

// In a cell at Limits.Sessions, doctor leads to "chubby sessions", which names the leak first, and an
// eviction makes room.
func TestSessionsNamesLeakInFullCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second, func(o *chubby.Options) { o.Limits.Sessions = 5 })
		api, leaks := d.openSessions(1, "api")[0], d.openSessions(3, "leaky")
		d.openSessions(1, "b\u202eackwards")
		for i, s := range []*chubby.Session{api, leaks[0], leaks[1]} {
			if _, err := s.Lock(t.Context(), fmt.Sprint("/job/", i)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := d.node.NewSession(t.Context(), chubby.SessionOptions{}); !errors.Is(err, chubby.ErrOverloaded) {
			t.Fatalf("got %v, want ErrOverloaded", err)
		}
		id := formatSessionID(api.ID())

		d.expect("doctor", exitNo, "Limits.Sessions is 5", " sessions\n")
		d.expect("sessions", exitDone,
			"SESSIONS LOCKS WAITING KEYS PRINCIPAL NAME\n3 2 0 0 a leaky\n1 1 0 0 a api\n1 0 0 0 a b\\u202eackwards\n")
		d.expect("sessions api", exitDone, "ID LEASE LOCKS WAITING KEYS PRINCIPAL NAME\n"+id+" 20s 1 0 0 a api\n")
		d.expect("sessions --json "+id, exitDone,
			`{"session":"`+id+`","name":"api","principal":"a","lease_seconds":20,"locks":1,"waiting":0,"keys":0}`+"\n")
		for line, want := range map[string]int{"sessions leaky": 4, "sessions leaky --json": 3, "sessions --json": 5} {
			if out := d.expect(line, exitDone); strings.Count(out, "\n") != want {
				t.Errorf("chubby %s: want %d lines:\n%s", line, want, out)
			}
		}
		d.expect("sessions nobody", exitNo, "no session has the name or ID nobody")

		d.expect("evict --dry-run --session "+id, exitDone, "api would lose session "+id+" (locks: 1,")
		d.expect("evict --json --session "+id, exitDone, `{"evicted_session":"`+id+`"}`)
		d.expect("sessions "+id, exitNo)
		d.openSessions(1, "next")
	})
}

// The ID that "chubby stat" prints for a hung member of a Group ends that member's session, and no other.
func TestEvictSessionRemovesHungGroupMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second)
		group, err := recipes.NewGroup(d.node.Client, "/workers")
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		joined := make(chan chubby.SessionID, 2)
		var members sync.WaitGroup
		defer members.Wait()
		defer cancel()
		join := func(name string) string {
			members.Go(func() {
				_ = group.RunMember(ctx, name, nil, func(_ context.Context, m *recipes.Membership) error {
					joined <- m.Session().ID()
					<-ctx.Done() // ignores the loss of the membership
					return nil
				})
			})
			return formatSessionID(<-joined)
		}
		other, hung := join("other"), join("hung")

		d.expect("stat /workers/hung", exitDone, "goes with session "+hung+"\n")
		d.expect("evict", exitUsage)
		d.expect("evict /workers/hung --session "+hung, exitUsage)
		d.expect("evict --dry-run --session "+hung, exitDone, "hung would lose", "ephemeral keys: 1")
		time.Sleep(time.Minute)
		d.expect("sessions hung", exitDone, hung)

		d.expect("evict --session "+hung, exitDone, "session "+hung+" has ended")
		d.expect("stat /workers/hung", exitNo)
		d.expect("stat /workers/other", exitDone, other)
		d.expect("evict --session "+hung, exitNo, "does not exist")
		d.expect("evict --dry-run --session "+hung, exitNo, "does not exist")
	})
}

// "chubby evict" refuses a --session that is no decimal ID, instead of evicting something else.
func TestEvictRefusesBadSessionID(t *testing.T) {
	for _, id := range []string{"", "0", "-1", "0x10", "worker-7", "18446744073709551616"} {
		var out strings.Builder
		c := &invocation{stdout: &out, stderr: &out}
		if err := c.parseArgs([]string{"evict", "/job", "--session", id}); err == nil || exitCode(err) != exitUsage {
			t.Errorf("--session %q: got %v, want a usage error", id, err)
		}
	}
}

// If the list does not arrive in time, "chubby sessions" prints no part of it, and says to raise --timeout.
func TestSessionsPrintsNoPartialList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, 150*time.Millisecond, time.Second)
		d.openSessions(1000, strings.Repeat("x", 255)) // two pages
		began := time.Now()
		d.expect("sessions --timeout 1m", exitDone, "\n1000 ")
		line := fmt.Sprint("sessions --timeout ", time.Since(began)-75*time.Millisecond) // during the last round trip
		if out := d.expect(line, exitUnavailable, "raise --timeout"); strings.Count(out, "\n") != 1 {
			t.Errorf("want only the error:\n%s", out)
		}
	})
}

// "chubby stat" names no session for an ephemeral key that only handles keep.
func TestStatNamesNoSessionForKeyOfHandles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second)
		for path, dir := range map[string]bool{"/file": false, "/dir": true} {
			if _, err := d.node.OpenHandle(t.Context(), path, chubby.HandleOptions{Create: true, Ephemeral: true, Dir: dir}); err != nil {
				t.Fatal(err)
			}
		}
		d.expect("stat /file", exitDone, "goes with its last handle\n")
		d.expect("stat /dir", exitDone, "goes with its last handle, once it is empty\n")
	})
}

// A dry run of evict obeys --timeout, wherever the member stops responding after the dial.
func TestEvictDryRunObeysTimeout(t *testing.T) {
	for _, target := range []string{"/job", "--session 1"} {
		for cut := 50 * time.Millisecond; cut < 1500*time.Millisecond; cut += 100 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				d := newDistantCell(t, 100*time.Millisecond, time.Second)
				if _, err := d.node.Lock(t.Context(), "/job"); err != nil {
					t.Fatal(err)
				}
				time.AfterFunc(cut, func() { d.net.SetLink("a", poorlink.Link{Down: true}) })
				time.AfterFunc(30*time.Second, func() { d.net.SetLink("a", poorlink.Link{}) })
				began := time.Now()
				if _, out := d.call("evict --dry-run --timeout 5s "+target, nil); time.Since(began) > 15*time.Second {
					t.Errorf("with a cut after %v, evict %s takes %v: %s", cut, target, time.Since(began), out)
				}
			})
		}
	}
}
