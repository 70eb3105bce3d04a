package celltest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Goal: with ACLs nobody does what the lists do not grant. Method: a node that may everything sets
// a tree up, turns the lists on in one Txn, and another node, then a dialled Client, tries each
// call.
func TestACLs(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := within(t, 10*time.Minute)
		admin, user := cell.Node(0), cell.Node(1)
		name := func(n *chubby.Node) string { return n.Status().ID }
		if _, err := admin.OpenHandle(ctx, "/", chubby.HandleOptions{Create: true}); !errors.Is(err, chubby.ErrIsDir) {
			t.Error(err)
		}
		root := openHandle(t, admin.Client, "/", forAll)
		if _, err := root.SetACL(ctx, chubby.ACLNames{Read: "all", Write: "admins", ChangeACL: "admins"}); err != nil {
			t.Fatal(err)
		}
		for path, acl := range map[string]chubby.ACLNames{
			"/open": {Write: "all"}, "/readable": {}, "/secret": {Read: "admins"},
		} {
			if _, err := admin.Create(ctx, path, nil, chubby.CreateOptions{Dir: true, ACL: acl}); err != nil {
				t.Fatal(err)
			}
		}
		mustSet(t, admin, "/open/f", "1")
		mustSet(t, admin, "/readable/f", "1")
		mustSet(t, admin, "/secret/f", "1")
		early := openHandle(t, user.Client, "/readable/f", forAll)
		if _, err := early.SetContents(ctx, []byte("2")); err != nil {
			t.Error("off, but", err)
		}
		watch := user.Watch(ctx, "/", chubby.WatchOptions{Recursive: true})
		if _, err := admin.Txn(ctx, chubby.Txn{Then: []chubby.Op{
			chubby.OpCreate("/acl/all", []byte("*"), chubby.CreateOptions{}),
			chubby.OpCreate("/acl/admins", []byte("somebody\n  "+name(admin)+"\n"), chubby.CreateOptions{}),
		}}); err != nil {
			t.Fatal(err)
		}
		dialled := cell.Dial()
		for who, c := range map[string]*chubby.Client{name(user): user.Client, "client": dialled} {
			denied := func(what, right, path string, err error) {
				t.Helper()
				wantErr(t, who+": "+what, err, chubby.ErrPermission)
				if err != nil && (!strings.Contains(err.Error(), `"`+who+`"`) || !strings.Contains(err.Error(), right+" "+path)) {
					t.Errorf("%s: %v, want %q, %s, %s", what, err, who, right, path)
				}
			}
			allowed := func(what string, err error) {
				t.Helper()
				if err != nil {
					t.Errorf("%s: %s: %v", who, what, err)
				}
			}
			_, err := c.Get(ctx, "/secret/f")
			denied("Get", "read", "/secret/f", err)
			_, err = c.FastGet(ctx, "/secret/f")
			denied("FastGet", "read", "/secret/f", err)
			_, err = c.Stat(ctx, "/secret/f")
			denied("Stat", "read", "/secret/f", err)
			_, err = c.List(ctx, "/secret")
			denied("List", "read", "/secret", err)
			_, err = c.ListContents(ctx, "/secret")
			denied("ListContents", "read", "/secret", err)
			_, err = c.LockInfo(ctx, "/secret/f")
			denied("LockInfo", "read", "/secret/f", err)
			_, err = c.Leader(ctx, "/secret/f")
			denied("Leader", "read", "/secret/f", err)
			denied("CheckSequencer", "read", "/secret/f", c.CheckSequencer(ctx, chubby.Sequencer{Cell: "local", Epoch: 1, Path: "/secret/f", Mode: chubby.Exclusive, Generation: 1}))
			for _, err := range c.Watch(ctx, "/secret", chubby.WatchOptions{}) {
				denied("Watch", "read", "/secret", err)
			}
			for _, err := range c.ObserveLeader(ctx, "/secret/f") {
				denied("ObserveLeader", "read", "/secret/f", err)
			}
			for _, err := range c.Observe(ctx, "/secret/f") {
				denied("Observe", "read", "/secret/f", err)
			}
			_, err = c.OpenHandle(ctx, "/secret/f", chubby.HandleOptions{})
			denied("OpenHandle", "read", "/secret/f", err)
			_, err = c.OpenHandle(ctx, "/readable/f", chubby.HandleOptions{Write: true})
			denied("OpenHandle", "write", "/readable/f", err)
			_, err = c.OpenHandle(ctx, "/readable/f", chubby.HandleOptions{ChangeACL: true})
			denied("OpenHandle", "change the ACL of", "/readable/f", err)
			_, err = c.OpenHandle(ctx, "/readable/new", chubby.HandleOptions{Create: true})
			denied("OpenHandle", "write", "/readable", err)
			_, err = c.Set(ctx, "/readable/f", nil)
			denied("Set", "write", "/readable/f", err)
			_, err = c.SetACL(ctx, "/open/f", chubby.ACLNames{})
			denied("SetACL", "change the ACL of", "/open/f", err)
			_, err = c.ACLInfo(ctx, "/secret/f")
			denied("ACLInfo", "read", "/secret/f", err)
			_, err = c.Set(ctx, "/open/f", []byte("1"), chubby.IfExists(), chubby.At("/secret/f", chubby.IfValue([]byte("1"))))
			denied("a condition", "read", "/secret/f", err)
			_, err = c.Create(ctx, "/readable/new", nil, chubby.CreateOptions{})
			denied("Create", "write", "/readable", err)
			_, err = c.CompareAndSwap(ctx, "/readable/f", nil, nil)
			denied("CompareAndSwap", "write", "/readable/f", err)
			_, err = c.Add(ctx, "/readable/f", 1, 5)
			denied("Add", "write", "/readable/f", err)
			_, err = c.Sub(ctx, "/readable/f", 1, 0)
			denied("Sub", "write", "/readable/f", err)
			denied("Delete", "write", "/readable/f", c.Delete(ctx, "/readable/f"))
			denied("DeleteTree", "write", "/readable", c.DeleteTree(ctx, "/readable"))
			_, err = c.Lock(ctx, "/readable/lock")
			denied("Lock", "write", "/readable/lock", err)
			_, err = c.TryRLock(ctx, "/readable/f")
			denied("TryRLock", "write", "/readable/f", err)
			err = c.TryWithLock(ctx, "/readable/f", func(context.Context, *chubby.Lock) error { return nil })
			denied("TryWithLock", "write", "/readable/f", err)
			_, err = c.Campaign(ctx, "/readable/leader", nil)
			denied("Campaign", "write", "/readable/leader", err)
			_, err = c.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpGet("/secret/f")}})
			denied("OpGet", "read", "/secret/f", err)
			_, err = c.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet("/open/f", []byte("x")), chubby.OpDelete("/readable/f")}})
			denied("OpDelete", "write", "/readable/f", err)
			_, err = c.Txn(ctx, chubby.Txn{If: []chubby.Cond{chubby.At("/secret/f", chubby.IfAbsent())}})
			denied("If", "read", "/secret/f", err)

			info, err := c.ACLInfo(ctx, "/open/f")
			allowed("ACLInfo", err)
			if want := (chubby.ACLInfo{Names: chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "admins"}, Enforced: true, Principal: who}); info != want {
				t.Errorf("%s: %+v, want %+v", who, info, want)
			}
			_, err = c.Get(ctx, "/readable/f")
			allowed("Get", err)
			_, err = c.List(ctx, "/open")
			allowed("List", err)
			_, err = c.Set(ctx, "/open/f", []byte("1"))
			allowed("Set", err)
			_, err = c.Create(ctx, "/open/mine", nil, chubby.CreateOptions{})
			allowed("Create", err)
			l, err := c.Lock(ctx, "/open/lock")
			allowed("Lock", err)
			if err == nil {
				allowed("Unlock", l.Unlock(ctx))
			}
			allowed("Delete", c.Delete(ctx, "/open/mine"))
		}

		// A handle that is open already is judged when it is used.
		_, err := early.SetContents(ctx, nil)
		wantErr(t, "SetContents of a handle opened before", err, chubby.ErrPermission)
		if _, err := early.GetContentsAndStat(ctx); err != nil {
			t.Error(err)
		}
		// Events of what may not be read are left out.
		mustSet(t, admin, "/secret/f", "2")
		mustSet(t, admin, "/readable/last", "2")
		for e, err := range watch {
			if err != nil {
				t.Fatal(err)
			}
			if strings.HasPrefix(e.Path, "/secret") {
				t.Errorf("%+v was told", e)
			}
			if e.Path == "/readable/last" {
				break
			}
		}
		// Granted: it counts at once.
		if _, err := admin.Set(ctx, "/acl/admins", []byte(name(admin)+"\n"+name(user))); err != nil {
			t.Fatal(err)
		}
		if _, err := early.SetContents(ctx, nil); err != nil {
			t.Error(err)
		}
		// Locked out: while the root's list is gone a node may set its names, and then those of
		// all.
		if err := admin.Delete(ctx, "/acl/admins"); err != nil {
			t.Fatal(err)
		}
		_, err = admin.Set(ctx, "/x", nil)
		wantErr(t, "Set without a list", err, chubby.ErrPermission)
		if _, err := dialled.OpenHandle(ctx, "/", chubby.HandleOptions{ChangeACL: true}); !errors.Is(err, chubby.ErrPermission) {
			t.Error("a client that is no node got in:", err)
		}
		again := openHandle(t, user.Client, "/", chubby.HandleOptions{ChangeACL: true})
		if _, err := again.SetACL(ctx, chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"}); err != nil {
			t.Fatal(err)
		}
		mustSet(t, user, "/x", "in again")
	})
}

// What somebody might not read stays unknown to them when it has been deleted, and its names with
// it.
func TestWatchDeletedSecret(t *testing.T) {
	t.Parallel()
	inBubble(t, 2, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := within(t, time.Minute)
		admin, user := cell.Node(0), cell.Node(1)
		root := openHandle(t, admin.Client, "/", chubby.HandleOptions{Write: true, ChangeACL: true})
		if _, err := root.SetACL(ctx, chubby.ACLNames{Read: "all", Write: "admins", ChangeACL: "admins"}); err != nil {
			t.Fatal(err)
		}
		if _, err := admin.Txn(ctx, chubby.Txn{Then: []chubby.Op{
			chubby.OpCreate("/acl/all", []byte("*"), chubby.CreateOptions{}),
			chubby.OpCreate("/acl/admins", []byte(admin.Status().ID), chubby.CreateOptions{}),
		}}); err != nil {
			t.Fatal(err)
		}
		made, err := admin.Create(ctx, "/secret", nil, chubby.CreateOptions{Dir: true, ACL: chubby.ACLNames{Read: "admins"}})
		if err != nil {
			t.Fatal(err)
		}
		mustSet(t, admin, "/secret/f", "hidden")
		if list, err := user.List(ctx, "/"); err != nil || len(list) != 2 || list[1].Path != "/secret" || !list[1].Stat.Dir || list[1].Stat.Revision != 0 {
			t.Errorf("List tells %+v, %v", list, err)
		}
		if err := admin.DeleteTree(ctx, "/secret"); err != nil {
			t.Fatal(err)
		}
		mustSet(t, admin, "/end", "")
		for who, want := range map[*chubby.Node]int{admin: 4, user: 0} {
			told := 0
			for e, err := range who.Watch(ctx, "/", chubby.WatchOptions{Recursive: true, From: made.Revision}) {
				if err != nil {
					t.Fatal(err)
				}
				if strings.HasPrefix(e.Path, "/secret") {
					told++
				}
				if e.Path == "/end" {
					break
				}
			}
			if told != want {
				t.Errorf("%s was told %d things about /secret, want %d", who.Status().ID, told, want)
			}
		}
	})
}
