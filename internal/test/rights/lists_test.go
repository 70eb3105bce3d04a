package rights

import (
	"bytes"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/hook"
)

// A principal that may write everywhere cannot edit, add or delete a list.
func TestWriterCannotEditLists(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, writer *chubby.Client, principal string) {
		ctx, name := t.Context(), []byte(principal)
		wantRefused(t, "Set", errOf(writer.Set(ctx, "/acl/admins", name)))
		wantRefused(t, "CompareAndSwap", errOf(writer.CompareAndSwap(ctx, "/acl/admins", []byte("n0"), name)))
		wantRefused(t, "Txn", errOf(writer.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet("/acl/admins", name)}})))
		wantRefused(t, "Create", errOf(writer.Create(ctx, "/acl/new", name, chubby.CreateOptions{})))
		wantRefused(t, "Campaign", errOf(writer.Campaign(ctx, "/acl/admins", name)))
		wantRefused(t, "Delete", writer.Delete(ctx, "/acl/admins"))
		wantRefused(t, "DeleteTree", writer.DeleteTree(ctx, "/acl"))
		wantValue(t, c.admin, "/acl/admins", "n0")
		must(t, errOf(writer.Set(ctx, "/aclu", nil)))
	})
}

// An administrator can let others edit one list, and ACLInfo names those who may really write it.
func TestListCanBeDelegated(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, lead *chubby.Client, principal string) {
		c.set("/acl/leads", principal)
		c.setACL("/acl/ops", chubby.ACLNames{ChangeACL: "leads"})
		must(t, errOf(lead.Set(t.Context(), "/acl/ops", []byte("bob"))))
		for path, want := range map[string]string{"/acl/ops": "leads", "/acl/leads": "admins"} {
			if info, err := lead.ACLInfo(t.Context(), path); err != nil || info.Names.Write != want {
				t.Errorf("%s: got the writers %q and %v, want %q", path, info.Names.Write, err, want)
			}
		}
	})
}

// A node that has named no administrators can still edit the lists.
func TestNodeEditsListsWithoutAdministrators(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, ctx := chubbytest.NewCell(t, 1).Node(0), t.Context()
		must(t,
			errOf(node.SetACL(ctx, "/", chubby.ACLNames{Read: "apps", Write: "apps"})),
			errOf(node.Set(ctx, "/acl/apps", []byte("n0"))),
			errOf(node.Set(ctx, "/acl/apps", []byte("n0\nclient"))),
		)
	})
}

// Lists that feature level 5 has stored are closed to writers from the first call on, both in the
// upgraded data directory and in a restored backup.
func TestStoredListsAreClosedAtOnce(t *testing.T) {
	open := func(o chubby.Options) *chubby.Node {
		node, err := chubby.Open(o)
		must(t, err)
		t.Cleanup(func() { node.Close() })
		return node
	}
	ctx, dir := t.Context(), t.TempDir()
	upgraded, restored := filepath.Join(dir, "upgraded"), filepath.Join(dir, "restored")
	old := open(chubby.Options{Dir: upgraded, Hooks: &hook.Hooks{Level: 5}})
	var backup bytes.Buffer
	must(t,
		errOf(old.SetACL(ctx, "/", rootNames)),
		errOf(old.Txn(ctx, chubby.Txn{Then: []chubby.Op{
			chubby.OpSet("/acl/everybody", []byte("*")), chubby.OpSet("/acl/admins", []byte("bob")),
		}})),
		errOf(old.Set(ctx, "/acl/admins", []byte("alice"))), // level 5 lets a mere writer do this
		old.Backup(ctx, &backup),
		old.Close(),
		chubby.Restore(&backup, chubby.Options{Dir: restored}),
	)
	for _, dir := range []string{upgraded, restored} {
		writer := open(chubby.Options{Dir: dir})
		wantRefused(t, filepath.Base(dir), errOf(writer.Set(ctx, "/acl/admins", []byte("local"))))
		wantValue(t, writer.Client, "/acl/admins", "alice")
	}
}

// A key of the application that happens to be in /acl is refused, and locks no replica out.
func TestStrayKeyDoesNotTurnListsOn(t *testing.T) {
	for name, names := range map[string]chubby.ACLNames{"lists never on": {}, "lists turned off": rootNames} {
		runCase(t, name, func(t *testing.T) {
			cell, ctx := chubbytest.NewCell(t, 3), t.Context()
			must(t, errOf(cell.Node(0).SetACL(ctx, "/", names)))
			wantRefused(t, "Set", errOf(cell.Node(0).Set(ctx, "/acl/allowed-origins", []byte("*"))))
			for _, node := range cell.Nodes() {
				must(t, errOf(node.Set(ctx, "/config", nil)))
			}
		})
	}
}
