package state

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/state/command"
)

// crowd returns a state machine with the given number of locks and 40 elections. Some locks have a
// waiter, and the higher the lock's number, the longer the wait.
func crowd(t testing.TB, locks int) *Machine {
	m := NewMachine(New("c", 1))
	for id := range uint64(3) {
		apply(t, m, &command.Command{Kind: command.KindOpenSession, Session: id + 1, Name: fmt.Sprint("s", id+1)})
	}
	seq := uint64(0)
	do := func(session uint64, path string, data []byte) {
		seq++
		apply(t, m, &command.Command{Kind: command.KindLock, Session: session, Seq: seq, AckedBelow: seq, Path: path, Mode: fence.Exclusive, HasData: data != nil, Data: data})
	}
	for i := range locks {
		do(1, fmt.Sprintf("/jobs/%06d", i), nil)
	}
	for i := locks - 1; i > locks-200 && i >= 0; i-- {
		do(2, fmt.Sprintf("/jobs/%06d", i), nil)
	}
	for i := range 40 {
		do(2, fmt.Sprintf("/Leader/%02d", i), []byte("web"))
	}
	do(3, "/Leader/39", []byte("web"))
	return m
}

// A node's status web page lists first the locks for which clients have been waiting longest.
func TestLockOverviewListsLongestWaitsFirst(t *testing.T) {
	// Survey supplies the page's list of locks, and filters the list by the page's search text.
	m := crowd(t, 1000)
	root, _ := m.Publish()
	v := root.Survey("")
	// An election's standbys do not count as waiting.
	if v.Waited != 199 || v.Elections != 40 || v.Held != 801 || len(v.Locks) != surveyLocksMax {
		t.Fatalf("%d waited, %d elections, %d held; %d shown", v.Waited, v.Elections, v.Held, len(v.Locks))
	}
	for i, l := range v.Locks {
		want := fmt.Sprintf("/jobs/%06d", 999-i)
		if i >= surveyLocksMax-surveyElectionsMax {
			want = fmt.Sprintf("/Leader/%02d", i-surveyLocksMax+surveyElectionsMax)
		}
		if l.Path != want || l.Election == (l.First > 0) || len(l.Holders) != 1 || l.All != 1 {
			t.Fatalf("%d: %+v, want %s", i, l, want)
		}
	}
	for search, n := range map[string]int{"leader/3": 10, "JOBS/00000": 10, "s1": 1000, "nothing": 0} {
		v := root.Survey(search)
		if got := v.Waited + v.Elections + v.Held; got != n || len(v.Locks) != min(n, surveyLocksMax) {
			t.Errorf("%q: %d found, %d shown, want %d", search, got, len(v.Locks), n)
		}
	}
	if v := root.Survey("leader/39"); len(v.Locks) != 1 || !v.Locks[0].Election || v.Locks[0].Waiters != 1 {
		t.Errorf("an election with a standby: %+v", v)
	}
}

// The status web page shows only locks that every user may read, so that it does not reveal the
// names of restricted locks.
func TestLockOverviewShowsOnlyPublicLocks(t *testing.T) {
	m := crowd(t, 5)
	set := func(path, data string) {
		if r := apply(t, m, &command.Command{Kind: command.KindSet, Path: path, Data: []byte(data), Principal: "s1"}); r.Code != command.OK {
			t.Fatal(describe(&r))
		}
	}
	names := func() (all string) {
		root, _ := m.Publish()
		for _, l := range root.Survey("").Locks {
			if l.Path < "/Leader/02" || l.Path > "/M" {
				all += l.Path + " "
			}
		}
		return all
	}
	if got := names(); !strings.Contains(got, "/jobs/000003") {
		t.Errorf("without lists: %s", got)
	}
	apply(t, m, &command.Command{Kind: command.KindSetACL, Path: "/", ACL: command.ACL{Read: "all", Write: "all", Change: "all"}})
	apply(t, m, &command.Command{Kind: command.KindSetACL, Path: "/Leader/01", ACL: command.ACL{Read: "few"}})
	set("/acl/all", "s1")
	set("/acl/few", "s1\ns2")
	if got := names(); got != "" {
		t.Errorf("with lists that do not name everybody: %s", got)
	}
	set("/acl/all", "*")
	if got := names(); !strings.Contains(got, "/Leader/00") || strings.Contains(got, "/Leader/01") || !strings.Contains(got, "/jobs/000003") {
		t.Errorf("with one that does: %s", got)
	}
}

// BenchmarkSurvey measures how long it takes to search 100,000 locks by path or holder name.
func BenchmarkSurvey(b *testing.B) {
	// The empty search matches every lock.
	m := crowd(b, 100_000)
	root, _ := m.Publish()
	for _, search := range []string{"", "s3"} {
		b.Run("locks=100000/search="+search, func(b *testing.B) {
			for b.Loop() {
				root.Survey(search)
			}
		})
	}
}
