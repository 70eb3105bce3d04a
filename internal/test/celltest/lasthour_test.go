package celltest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// pastText formats past events as text, without their times.
func pastText(past []chubby.PastEvent) string {
	var b strings.Builder
	for _, e := range past {
		fmt.Fprintf(&b, "%s %s<%s %s %d open=%t\n", e.Kind, e.Who, e.Before, e.Path, e.Locks, e.Open)
	}
	return b.String()
}

// After the application leader crashes, an operator can see the crash and the failover in the
// cell's list of recent events.
func TestHistoryReportsHolderCrashAndFailover(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		rest := others(3, lead)
		holder, next := cell.Node(rest[0]), cell.Node(rest[1])
		// A node records events only once it is ready, so wait for all nodes first.
		for _, n := range cell.Nodes() {
			if err := n.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		mustLock(t, holder, "/job")
		if _, err := holder.Campaign(t.Context(), "/leader", []byte("a")); err != nil {
			t.Fatal(err)
		}
		got := make(chan error, 2)
		go func() {
			_, err := next.Lock(t.Context(), "/job")
			got <- err
		}()
		go func() {
			_, err := next.Campaign(t.Context(), "/leader", []byte("b"))
			got <- err
		}()
		time.Sleep(20 * time.Second)

		var dial chubby.DialOptions
		cell.DialWith(func(o *chubby.DialOptions) { dial = *o })
		asked, err := chubby.ProbeOverview(t.Context(), dial, "")
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range cell.Nodes() {
			o, err := n.Overview(t.Context(), "")
			if err != nil {
				t.Fatal(err)
			}
			for _, o := range []chubby.Overview{o, asked} {
				if o.Waited != 1 || o.Elections != 1 || o.Held != 0 || len(o.Locks) != 2 {
					t.Fatalf("%s: %+v", o.ID, o)
				}
				job, leader := o.Locks[0], o.Locks[1]
				if off := 20*time.Second - job.Longest; job.Path != "/job" || off < -3*time.Second || off > 3*time.Second || job.Election || job.Holders[0].Name != holder.Status().ID {
					t.Errorf("%s: %+v", o.ID, job)
				}
				if leader.Path != "/leader" || !leader.Election || leader.Waiters != 1 {
					t.Errorf("%s: %+v", o.ID, leader)
				}
			}
		}

		a, b, c := holder.Status().ID, next.Status().ID, cell.Node(lead).Status().ID
		cell.Crash(rest[0])
		for range 2 {
			if err := <-got; err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		o, err := next.Overview(t.Context(), "")
		if want := fmt.Sprintf("elected %s< /leader 0 open=false\nexpired %s< /job 2 open=false\nelected %s<%s /leader 0 open=false\n", a, a, b, a); err != nil || !sameLines(pastText(o.Past), want) {
			t.Errorf("%v, what happened:\n%swant:\n%s", err, pastText(o.Past), want)
		}
		s := cell.Node(lead).Status()
		if want := fmt.Sprintf("leader %s<  0 open=false\nsilent %s<  0 open=true\n", c, a); pastText(s.Past) != want || s.Past[1].Lasted < 10*time.Second {
			t.Errorf("of the cell:\n%swant:\n%s", pastText(s.Past), want)
		}
		writes := 0
		for _, m := range s.Minutes {
			writes += m.Writes
		}
		if len(s.Minutes) < 1 || writes < 4 || len(next.Status().Minutes) != 0 {
			t.Errorf("%d writes in %d minutes: %+v", writes, len(s.Minutes), s.Minutes)
		}

		cell.Restart(rest[0])
		time.Sleep(5 * time.Second)
		if past := cell.Node(lead).Status().Past; past[1].Open {
			t.Errorf("it answers again: %+v", past)
		}
		cell.Crash(lead)
		time.Sleep(3 * time.Second)
		past := next.Status().Past
		if e := past[len(past)-1]; e.Kind != chubby.PastLeader && e.Kind != chubby.PastSilent || !strings.Contains(pastText(past), "<"+c) {
			t.Errorf("after another leader:\n%s", pastText(past))
		}
		cell.Restart(lead)
	})
}

func sameLines(a, b string) bool {
	for line := range strings.Lines(b) {
		if !strings.Contains(a, line) {
			return false
		}
	}
	return len(a) == len(b)
}

// The cell's list of recent events does not reveal the names of keys that only administrators may
// read.
func TestHistoryHidesPathsProtectedByACL(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("/0123456789", 20) + "/board"
	for name, c := range map[string]struct {
		dir                       string
		hiddenBefore, hiddenAfter bool // when an ACL hides the path: before or after the election
		deleted                   bool
	}{
		"public, deleted":       {dir: "/board", deleted: true},
		"public, long":          {dir: long},
		"hidden, deleted":       {dir: "/board", hiddenBefore: true, deleted: true},
		"hidden, long":          {dir: long, hiddenBefore: true},
		"hidden later, deleted": {dir: "/board", hiddenAfter: true, deleted: true},
		"hidden later, long":    {dir: long, hiddenAfter: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
				must := func(_ any, err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}
				ctx, node := t.Context(), cell.Leader()
				closed := chubby.ACLNames{Read: "admins", Write: "admins"}
				must(nil, node.WaitReady(ctx))
				must(node.SetACL(ctx, "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "admins"}))
				must(node.Txn(ctx, chubby.Txn{Then: []chubby.Op{
					chubby.OpSet("/acl/all", []byte("*")),
					chubby.OpSet("/acl/admins", []byte("n0")),
				}}))
				must(node.Create(ctx, c.dir, nil, chubby.CreateOptions{Dir: true}))
				if c.hiddenBefore {
					must(node.SetACL(ctx, c.dir, closed))
				}
				s, err := node.NewSession(ctx, chubby.SessionOptions{Name: "payroll"})
				must(nil, err)
				must(s.Campaign(ctx, c.dir+"/layoffs", []byte("x")))
				must(nil, s.Close(ctx))
				if c.hiddenAfter {
					must(node.SetACL(ctx, c.dir+"/layoffs", closed))
					must(node.SetACL(ctx, c.dir, closed))
				}
				if c.deleted {
					must(nil, node.DeleteTree(ctx, c.dir))
				}
				o, err := node.Overview(ctx, "")
				must(nil, err)
				past := pastText(o.Past)
				if strings.Contains(past, "board/layoffs") == (c.hiddenBefore || c.hiddenAfter) {
					t.Errorf("the last hour: %q", past)
				}
			})
		})
	}
}
