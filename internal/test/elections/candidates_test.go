package elections_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func (s *stage) wantCandidates(want string) {
	s.Helper()
	list, others, err := s.Cell.Leader().Candidates(s.Context(), path)
	s.Must(err)
	var rows []string
	for _, c := range list {
		row := fmt.Sprint(c.Name, " ", c.Priority)
		if c.Leads {
			row += " leads"
		}
		if c.New {
			row += " new"
		}
		rows = append(rows, row)
	}
	if got := fmt.Sprintf("%s; %d others", strings.Join(rows, ", "), others); got != want {
		s.Errorf("the candidates are %q, want %q", got, want)
	}
}

// Client.Candidates lists an election's leader first, followed by the standbys that have a
// Priority, in the order in which they would take over.
func TestCandidatesAreListedInSuccessionOrder(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		s.wantCandidates("; 0 others")
		var stops []func()
		for i, opts := range []options{ordered(0), ordered(1), ordered(5), ordered(1), ordered(-2), nil} {
			stops = append(stops, s.startNamed(fmt.Sprint("c", i), healthy, opts))
			time.Sleep(6 * time.Second)
		}
		s.startNamed("late", healthy, ordered(9))
		time.Sleep(time.Second)
		// c5 has no Priority, so it is counted but not named.
		s.wantCandidates("c0 0 leads, c2 5, c3 1, c1 1, c4 -2, late 9 new; 1 others")
		stops[0]()
		time.Sleep(time.Second)
		s.wantCandidates("c2 5 leads, c3 1, c1 1, c4 -2, late 9 new; 1 others")
	})
}

// A leader that a higher-priority candidate displaces is cancelled with ErrStepDown, and keeps the
// lock until its function returns.
func TestPreemptedLeaderKeepsLockUntilItReturns(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		c := s.Cell.Node(0)
		terms, began := 0, time.Now()
		err := c.RunLeader(s.Context(), path, nil, func(ctx context.Context, l *chubby.Leadership) error {
			terms++
			if terms == 2 {
				return nil
			}
			stop := s.startNamed("preferred", healthy, ordered(1, chubby.Preempt(10*time.Second)))
			time.AfterFunc(20*time.Second, stop)
			<-ctx.Done()
			if waited := time.Since(began); waited < 10*time.Second || waited > 11*time.Second {
				s.Errorf("asked after %v, want 10s", waited)
			}
			if cause := context.Cause(ctx); !errors.Is(cause, chubby.ErrStepDown) || !strings.Contains(cause.Error(), "preferred") {
				s.Errorf("the cause is %v", cause)
			}
			time.Sleep(3 * time.Second)
			s.Must(c.CheckSequencer(l.Context(), l.Sequencer()))
			return errors.New("a batch was cut off")
		}, chubby.Priority(0))
		// RunLeader must have logged the function's error and campaigned again.
		if err != nil || terms != 2 || len(s.log.with("a batch was cut off")) != 1 {
			s.Errorf("RunLeader returned %v after %d terms; the log has %q", err, terms, s.log.with("stepping down"))
		}
	})
}

// A replica that calls RunLeader can still become the application's leader when it lacks permission
// to read the other replicas' priorities.
func TestPriorityNeedsReadPermission(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// The replica also logs, once, that its own Priority has no effect.
	run(t, "", 3, withDir, func(s *stage) {
		c, ctx := s.Cell.Node(0), s.Context()
		s.Must(errOf(c.SetACL(ctx, "/", chubby.ACLNames{Read: "readers", Write: "all", ChangeACL: "all"})))
		s.Must(errOf(c.Txn(ctx, chubby.Txn{Then: []chubby.Op{
			chubby.OpSet("/acl/all", []byte("*")), chubby.OpSet("/acl/readers", []byte("n0,n2")),
		}})))
		stop := s.on(0, healthy, ordered(0))
		s.on(1, healthy, ordered(0))
		time.Sleep(70 * time.Second)
		if lines := s.log.with("Priority has no effect"); len(lines) != 1 || !strings.Contains(lines[0], "read") {
			s.Errorf("the log has %q, want one line that names the right", lines)
		}
		if err := s.Cell.Node(1).Switchover(ctx, path, ""); !errors.Is(err, chubby.ErrPermission) || errors.Is(err, chubby.ErrUncertain) {
			s.Errorf("Switchover without the right: %v", err)
		}
		stop()
		time.Sleep(time.Second)
		s.wantLeader("n1")

		s.on(2, healthy, ordered(0))
		s.Must(errOf(c.Set(ctx, "/acl/readers", []byte("*"))))
		time.Sleep(6 * time.Second)
		s.switchover("n2", time.Minute, nil)

		// n0 has the higher priority, so n1 waits outside the lock's queue. n1 gets no notification
		// when it loses its read permission, but must still join the queue after n0 stops.
		stop = s.on(0, healthy, ordered(1))
		time.Sleep(6 * time.Second)
		s.Must(errOf(c.Set(ctx, "/acl/readers", []byte("n0,n2"))))
		stop()
		time.Sleep(time.Minute)
		if info, err := c.LockInfo(ctx, path); err != nil || info.Waiters != 1 {
			s.Errorf("%d wait, want the candidate that may not read: %v", info.Waiters, err)
		}
	})
}

// After an operator moves the application's leadership to another replica, a client that caches
// reads sees the new leader immediately.
func TestCachedReadsShowLeaderAfterSwitchover(t *testing.T) {
	run(t, "", 3, func(o *chubby.Options) { o.CacheBytes = 1 << 20 }, func(s *stage) {
		c := s.Cell.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 })
		s.three(healthy)
		s.Campaign(c, "dialled", healthy, ordered(1))
		s.begin()
		for _, step := range [][2]string{{"", "dialled"}, {"n1", "n1"}, {"n0", "n0"}} {
			s.Must(errOf(c.Get(s.Context(), path)))
			s.Must(c.Switchover(s.Context(), path, step[0]))
			for _, reader := range []*chubby.Client{c, s.Cell.Node(2).Client} {
				if e, err := reader.Get(s.Context(), path); err != nil || string(e.Data) != step[1] {
					s.Errorf("Get returned %q, %v; want %q", e.Data, err, step[1])
				}
			}
		}
	})
}

// Session.RunLeader returns ErrSessionExpired if its session ends while it is waiting behind
// candidates of higher priority.
func TestStandbyRunLeaderReturnsWhenSessionEnds(t *testing.T) {
	run(t, "", 1, withDir, func(s *stage) {
		for _, name := range []string{"a", "b"} {
			s.startNamed(name, healthy, ordered(1))
			time.Sleep(time.Second)
		}
		session, err := s.Cell.Node(0).NewSession(s.Context(), chubby.SessionOptions{})
		s.Must(err)
		time.AfterFunc(6*time.Second, func() { _ = s.Cell.Node(0).EndSession(s.Context(), session.ID()) })
		err = session.RunLeader(s.Context(), path, nil, func(context.Context, *chubby.Leadership) error { return nil }, ordered(0)...)
		if !errors.Is(err, chubby.ErrSessionExpired) {
			s.Errorf("RunLeader returned %v", err)
		}
	})
}
