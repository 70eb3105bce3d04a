package rights

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// rootNames are the lists of ExampleClient_SetACL: everybody may read and write.
var rootNames = chubby.ACLNames{Read: "everybody", Write: "everybody", ChangeACL: "admins"}

// guardedCell is a cell whose lists were turned on as in ExampleClient_SetACL. The node n0 is the only
// administrator, and the only principal on the list "ops". Remote clients have the principal "client".
type guardedCell struct {
	*chubbytest.Cell
	t     *testing.T
	admin *chubby.Client
}

func newGuardedCell(t *testing.T, nodes int) guardedCell {
	t.Helper()
	cell := chubbytest.NewCell(t, nodes)
	c := guardedCell{cell, t, cell.Node(0).Client}
	c.setACL("/", rootNames)
	must(t, errOf(c.admin.Txn(t.Context(), chubby.Txn{Then: []chubby.Op{
		chubby.OpSet("/acl/everybody", []byte("*")),
		chubby.OpSet("/acl/admins", []byte("n0")),
		chubby.OpSet("/acl/ops", []byte("n0")),
	}})))
	return c
}

// forEachClient runs test for a node and for a remote client, each in its own cell in virtual time.
// Neither is an administrator.
func forEachClient(t *testing.T, test func(t *testing.T, c guardedCell, client *chubby.Client, principal string)) {
	runCase(t, "node", func(t *testing.T) {
		c := newGuardedCell(t, 3)
		test(t, c, c.Node(1).Client, "n1")
	})
	runCase(t, "remote", func(t *testing.T) {
		c := newGuardedCell(t, 1)
		test(t, c, c.Dial(), "client")
	})
}

func runCase(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// set writes a key as the administrator, and returns the revision.
func (c guardedCell) set(path, value string) uint64 {
	c.t.Helper()
	stat, err := c.admin.Set(c.t.Context(), path, []byte(value))
	must(c.t, err)
	return stat.Revision
}

func (c guardedCell) setACL(path string, names chubby.ACLNames) {
	c.t.Helper()
	must(c.t, errOf(c.admin.SetACL(c.t.Context(), path, names)))
}

func (c guardedCell) createDir(path string, names chubby.ACLNames) {
	c.t.Helper()
	must(c.t, errOf(c.admin.Create(c.t.Context(), path, nil, chubby.CreateOptions{Dir: true, ACL: names})))
}

func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

func errOf(_ any, err error) error { return err }

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func wantRefused(t *testing.T, call string, err error) {
	t.Helper()
	if !errors.Is(err, chubby.ErrPermission) {
		t.Errorf("%s: got %v, want ErrPermission", call, err)
	}
}

func wantValue(t *testing.T, c *chubby.Client, path, want string) {
	t.Helper()
	if e, err := c.Get(t.Context(), path); err != nil || string(e.Data) != want {
		t.Errorf("%s: got %q and %v, want %q", path, e.Data, err, want)
	}
}
