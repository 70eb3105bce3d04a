package contracts

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/casbin/casbin/v2"
	"github.com/casbin/casbin/v2/model"
	"github.com/casbin/casbin/v2/persist"
	"github.com/casbin/casbin/v2/rbac"
	casbin3 "github.com/casbin/casbin/v3/persist"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

var (
	_ persist.Watcher = (*recipes.Watcher)(nil)
	_ casbin3.Watcher = (*recipes.Watcher)(nil)
)

// withWatcher runs the lines in the documentation of recipes.Watcher, and then calls use.
func withWatcher(t *testing.T, node *chubby.Node, enforcer *casbin.SyncedEnforcer, use func()) {
	watcher, err := recipes.NewWatcher(node.Client, "/casbin/policy")
	if err != nil {
		t.Error(err)
	}
	defer watcher.Close()
	reload := func(string) {
		enforcer.GetLock().Lock()
		defer enforcer.GetLock().Unlock()
		if err := enforcer.Enforcer.LoadPolicy(); err != nil {
			t.Error(err)
		}
	}
	if err := enforcer.SetWatcher(watcher); err != nil {
		t.Error(err)
	}
	if err := watcher.SetUpdateCallback(reload); err != nil {
		t.Error(err)
	}
	reload("") // for changes before this moment
	use()
}

// staffModel allows a user who has an allowed role and no denied role.
const staffModel = `
[request_definition]
r = sub
[policy_definition]
p = sub, eft
[role_definition]
g = _, _
[policy_effect]
e = some(where (p.eft == allow)) && !some(where (p.eft == deny))
[matchers]
m = g(r.sub, p.sub)
`

// replica is an enforcer with hooks inside its reloads. It is the enforcer's adapter for a shared
// policy table, in which only the rule for bob changes.
type replica struct {
	persist.Adapter
	enforcer   *casbin.SyncedEnforcer
	bobAllowed *atomic.Bool
	afterRead  func() // runs when a reload has read the table
	beforeLink func() // runs before a reload gives a role to a user
	calls      sync.WaitGroup
}

func newReplica(t *testing.T, bobAllowed *atomic.Bool) *replica {
	r := &replica{bobAllowed: bobAllowed, afterRead: func() {}, beforeLink: func() {}}
	m, err := model.NewModelFromString(staffModel)
	if err != nil {
		t.Fatal(err)
	}
	if r.enforcer, err = casbin.NewSyncedEnforcer(m, r); err != nil {
		t.Fatal(err)
	}
	r.enforcer.SetRoleManager(hookedRoles{r.enforcer.GetRoleManager(), r})
	return r
}

func (r *replica) AddPolicy(string, string, []string) error {
	r.bobAllowed.Store(true)
	return nil
}

func (r *replica) RemovePolicy(string, string, []string) error {
	r.bobAllowed.Store(false)
	return nil
}

func (r *replica) LoadPolicy(m model.Model) error {
	rows := []string{"p, staff, allow", "p, suspended, deny", "g, eve, staff", "g, eve, suspended", "g, ann, staff"}
	if r.bobAllowed.Load() {
		rows = append(rows, "p, bob, allow")
	}
	r.afterRead()
	for _, row := range rows {
		if err := persist.LoadPolicyLine(row, m); err != nil {
			return err
		}
	}
	return nil
}

type hookedRoles struct {
	rbac.RoleManager
	replica *replica
}

func (h hookedRoles) AddLink(user, role string, domain ...string) error {
	h.replica.beforeLink()
	return h.RoleManager.AddLink(user, role, domain...)
}

// interleave starts call in another goroutine. It returns when call has finished, or when a writer
// holds the enforcer's lock or waits for it. It polls, because synctest does not see a mutex.
func (r *replica) interleave(call func()) {
	var done atomic.Bool
	r.calls.Go(func() {
		defer done.Store(true)
		call()
	})
	for lock := r.enforcer.GetLock(); !done.Load() && lock.TryRLock(); runtime.Gosched() {
		lock.RUnlock()
	}
}

func (r *replica) expect(t *testing.T, user string, want bool) {
	t.Helper()
	if got, err := r.enforcer.Enforce(user); got != want || err != nil {
		t.Errorf("the check of %s returns %v and %v, want %v", user, got, err, want)
	}
}

// withReplicas calls f with two replicas that share a policy, and watch it as documented.
func withReplicas(t *testing.T, f func(t *testing.T, a, b *replica)) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Leader()
		bobAllowed := new(atomic.Bool)
		a, b := newReplica(t, bobAllowed), newReplica(t, bobAllowed)
		withWatcher(t, cell.Node(0), a.enforcer, func() {
			withWatcher(t, cell.Node(1), b.enforcer, func() { f(t, a, b) })
		})
	})
}

// allowBob changes the policy on r, and gives the other replicas a second to reload it.
func (r *replica) allowBob(t *testing.T) {
	if _, err := r.enforcer.AddPolicy("bob", "allow"); err != nil {
		t.Error(err)
	}
	time.Sleep(time.Second)
	synctest.Wait()
}

// A rule that one replica adds to a casbin policy takes effect on another replica.
func TestCasbinWatcherPropagatesSavedPolicy(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *replica) {
		b.expect(t, "bob", false)
		a.allowBob(t)
		b.expect(t, "bob", true)
	})
}

// Checks at each step of a reload neither let a suspended user in nor keep the staff out.
func TestCasbinChecksAreRightDuringReload(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *replica) {
		var checks atomic.Int32
		b.beforeLink = func() {
			b.interleave(func() {
				b.expect(t, "eve", false)
				b.expect(t, "ann", true)
				checks.Add(1)
			})
		}
		a.allowBob(t)
		b.calls.Wait()
		if checks.Load() == 0 {
			t.Error("no check ran during a reload")
		}
	})
}

// A right that a replica revokes during its own reload stays revoked.
func TestCasbinReloadKeepsConcurrentChange(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *replica) {
		b.afterRead = sync.OnceFunc(func() {
			b.interleave(func() {
				if _, err := b.enforcer.RemovePolicy("bob", "allow"); err != nil {
					t.Error(err)
				}
			})
		})
		a.allowBob(t)
		b.calls.Wait()
		a.expect(t, "bob", false)
		b.expect(t, "bob", false)
	})
}
