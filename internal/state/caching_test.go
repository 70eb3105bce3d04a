package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A caching session is its principal's, and only while it lives.
func TestCaches(t *testing.T) {
	m := NewMachine(New("c", 1))
	apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: 1, Principal: "p", Lease: 2000, Caching: true})
	apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: 2, Principal: "p", Lease: 2000})
	apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: 4, Principal: "p", Lease: 1999, Caching: true})
	s, _ := m.Publish()
	for _, tt := range []struct {
		name      string
		session   uint64
		principal string
		want      bool
	}{
		{"its own", 1, "p", true},
		{"another's", 1, "q", false},
		{"not caching", 2, "p", false},
		{"unknown", 3, "p", false},
		{"lease too short", 4, "p", false},
	} {
		if got := s.Caches(tt.session, tt.principal, 2000); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
	var views []bool
	for v := range s.Sessions() {
		views = append(views, v.Caching)
	}
	if !slices.Equal(views, []bool{true, false, true}) {
		t.Errorf("Sessions say %v", views)
	}
	apply(t, m, &command.Command{Kind: command.KindCloseSession, Session: 1, Principal: "p"})
	if s, _ = m.Publish(); s.Caches(1, "p", 0) {
		t.Error("a session that was closed caches")
	}
}

// What the end of a session changes is among its belongings: entries, locks held, and locks waited for, which somebody
// may hand over before the end.
func TestBelongings(t *testing.T) {
	m := NewMachine(New("c", 1))
	for id := uint64(1); id <= 2; id++ {
		apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: id})
	}
	seq := uint64(0)
	do := func(session uint64, c command.Command) {
		seq++
		c.Session, c.Seq = session, seq
		apply(t, m, &c)
	}
	do(1, command.Command{Kind: command.KindCreate, Path: "/mine", Ephemeral: true})
	do(1, command.Command{Kind: command.KindCreate, Path: "/stays"})
	do(1, command.Command{Kind: command.KindLock, Path: "/held", Mode: fence.Exclusive})
	do(2, command.Command{Kind: command.KindLock, Path: "/mine", Mode: fence.Exclusive})
	do(2, command.Command{Kind: command.KindLock, Path: "/other", Mode: fence.Exclusive})
	do(1, command.Command{Kind: command.KindLock, Path: "/other", Mode: fence.Exclusive})
	do(1, command.Command{Kind: command.KindOpen, Path: "/open", Create: true, Ephemeral: true})
	s, _ := m.Publish()
	if got, want := s.Belongings(1), []string{"/held", "/mine", "/open", "/other"}; !slices.Equal(got, want) {
		t.Errorf("Belongings(1) = %q, want %q", got, want)
	}
	if got := s.Belongings(3); len(got) > 0 {
		t.Errorf("Belongings of an unknown session: %q", got)
	}
}

// Whether a session with very many entries leaves them behind is decided when its end is executed, and others may have
// deleted some by then. So all that its end may change is everything.
func TestBelongingsOfMany(t *testing.T) {
	m := NewMachine(New("local", 1))
	apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: 1})
	for i := range stepMax {
		apply(t, m, &command.Command{Kind: command.KindCreate, Session: 1, Seq: uint64(i + 1), AckedBelow: uint64(i + 1), Path: fmt.Sprint("/e/", i), Ephemeral: true})
	}
	if s, _ := m.Publish(); len(s.Belongings(1)) != stepMax {
		t.Errorf("%d belongings", len(s.Belongings(1)))
	}
	apply(t, m, &command.Command{Kind: command.KindOpen, Session: 1, Seq: stepMax + 1, AckedBelow: stepMax + 1, Path: "/e/1"})
	if s, _ := m.Publish(); !slices.Equal(s.Belongings(1), []string{"/"}) {
		t.Errorf("%.3q...", s.Belongings(1))
	}
}

// What a session leaves behind is named in steps that a command can hold, and all of it goes.
func TestLeftoversInSteps(t *testing.T) {
	m := NewMachine(New("local", 1))
	apply(t, m, &command.Command{Kind: command.KindRaiseLevel, Term: 1, Level: 2})
	apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: 1})
	const n = 2*stepMax + 1
	long := strings.Repeat("x", 1000)
	for i := range n {
		apply(t, m, &command.Command{Kind: command.KindCreate, Session: 1, Seq: uint64(i + 1), AckedBelow: uint64(i + 1), Path: fmt.Sprint("/e/", long[:i%2*1000], i), Ephemeral: true})
	}
	apply(t, m, &command.Command{Kind: command.KindCloseSession, Session: 1})
	s, _ := m.Publish()
	if s.Counts().Sessions != 0 || s.Counts().Entries != n+1 {
		t.Fatalf("after the end: %+v", s.Counts())
	}
	steps := 0
	for paths := s.Leftovers(); len(paths) > 0; paths = s.Leftovers() {
		c := &command.Command{Kind: command.KindClearLeftovers, Paths: paths}
		if size := len(command.Append(nil, c)); len(paths) > stepMax || size > command.Max/2 {
			t.Fatalf("a step of %d paths, %d bytes", len(paths), size)
		}
		apply(t, m, c)
		steps++
		s, _ = m.Publish()
		if err := s.Check(); err != nil {
			t.Fatal(err)
		}
	}
	if s.Counts().Entries != 1 || steps < 3 {
		t.Errorf("after %d steps: %+v", steps, s.Counts())
	}
}
