package mirrors

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A remote client holds a lock while all replicas crash, at several moments between two renewals of the head
// and of its lease. The next holder begins only after it has stopped, and after its lock-delay.
func TestCrashOfAllOverlapsNoHolder(t *testing.T) {
	type grant struct{ lease, delay, age time.Duration }
	cases, step := []grant{{time.Minute, 0, 1200 * time.Millisecond}, {0, time.Minute, 1200 * time.Millisecond}}, 1900*time.Millisecond
	if slow.Enabled() {
		step = 700 * time.Millisecond
	}
	for age := time.Duration(0); age < 6*time.Second; age += step {
		cases = append(cases, grant{age: age})
	}
	for _, tt := range cases {
		inBubble(t, fmt.Sprint(tt.lease, tt.delay, tt.age), func(t *testing.T) {
			g := startReplicas(t, 1, using(newLink()))
			g.set("1")
			time.Sleep(5*time.Second + tt.age/3)
			first := g.holdIn(g.Dial(), tt.lease, tt.delay)
			time.Sleep(tt.age)
			g.CutClients(0)
			g.Crash(0)
			g.Restart(0)
			g.wantLockAfter(first, tt.delay, 25*time.Second+tt.lease+tt.delay)
		})
	}
}

// An ephemeral directory outlasts its cell if a child does, so a right that was revoked on it must be saved.
func TestRightsOfEphemeralDirectoryAreSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startReplicas(t, 1, using(newLink()))
		n, ctx := g.Node(0), g.within(time.Minute)
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		must(n.SetACL(ctx, "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"}))
		must(n.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet("/acl/all", []byte("*")), chubby.OpSet("/acl/nodes", []byte("n0"))}}))
		must(n.Create(ctx, "/job", nil, chubby.CreateOptions{Dir: true, Ephemeral: true}))
		must(n.Set(ctx, "/job/customer", nil))
		time.Sleep(3 * time.Second)
		must(n.SetACL(ctx, "/job", chubby.ACLNames{Read: "nodes", Write: "nodes", ChangeACL: "nodes"}))
		time.Sleep(3 * time.Second)
		g.Crash(0)
		g.Restart(0)
		must(g.Node(0).Get(ctx, "/job/customer"))
		if list, err := g.Dial().List(ctx, "/job"); !errors.Is(err, chubby.ErrPermission) {
			t.Errorf("a client lists %d keys with the error %v, want ErrPermission", len(list), err)
		}
	})
}

// The store refuses the saves. A rolling update replaces every replica that saw the write, but not its age.
func TestLagSurvivesRollingUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		g := startFilled(t, using(link))
		refuseSaves(link)
		written := time.Now()
		g.set("2")
		time.Sleep(time.Minute)
		g.roll(5 * time.Second)
		if lag, age := g.Leader().Status().Mirror.Lag, time.Since(written); (lag - age).Abs() > 2*time.Second {
			t.Errorf("the lag is %v, but the write is %v old", lag, age)
		}
		link.OnSwap(nil)
		time.Sleep(5 * time.Second)
		if lag := g.Leader().Status().Mirror.Lag; lag != 0 {
			t.Errorf("the lag is %v after the repair", lag)
		}
	})
}
