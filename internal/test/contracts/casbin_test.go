package contracts

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/casbin/casbin/v2"
	"github.com/casbin/casbin/v2/persist"
	casbin3 "github.com/casbin/casbin/v3/persist"

	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

var (
	_ persist.Watcher = (*recipes.Watcher)(nil)
	_ casbin3.Watcher = (*recipes.Watcher)(nil)
)

const rbac = `
[request_definition]
r = sub, obj, act
[policy_definition]
p = sub, obj, act
[policy_effect]
e = some(where (p.eft == allow))
[matchers]
m = r.sub == p.sub && r.obj == p.obj && r.act == p.act
`

// When replicas use recipes.Watcher with the Casbin authorization library, an access rule saved on
// one replica takes effect on all replicas.
func TestCasbinWatcherPropagatesSavedPolicy(t *testing.T) {
	dir := t.TempDir()
	policy, model := filepath.Join(dir, "policy.csv"), filepath.Join(dir, "model.conf")
	for file, text := range map[string]string{policy: "p, alice, data, read\n", model: rbac} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Leader()
		var enforcers []*casbin.SyncedEnforcer
		for i := range 3 {
			w, err := recipes.NewWatcher(cell.Node(i).Client, "/casbin/policy")
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()
			e, err := casbin.NewSyncedEnforcer(model, policy)
			if err != nil {
				t.Fatal(err)
			}
			if err := e.SetWatcher(w); err != nil {
				t.Fatal(err)
			}
			enforcers = append(enforcers, e)
		}
		if _, err := enforcers[0].AddPolicy("bob", "data", "read"); err != nil {
			t.Fatal(err)
		}
		if err := enforcers[0].SavePolicy(); err != nil { // notifies the other enforcers
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		for i, e := range enforcers {
			if ok, err := e.Enforce("bob", "data", "read"); !ok || err != nil {
				t.Errorf("enforcer %d: %v, %v", i, ok, err)
			}
		}
	})
}
