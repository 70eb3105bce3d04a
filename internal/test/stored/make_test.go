package stored

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/session"
)

var makeIn = flag.String("make", "", "write golden data into this new `directory`")

// TestMakeGolden wrote testdata/golden/level6, whose README says how. It is skipped without -make.
func TestMakeGolden(t *testing.T) {
	if *makeIn == "" {
		t.Skip("the files are made once")
	}
	p, ctx := newPair(t), within(t, 5*time.Minute)
	a, b := p.open("a"), p.open("b")
	must(t, a.WaitReady(ctx))
	must(t, b.WaitReady(ctx))
	await(t, "the witness", time.Minute, func() bool { return a.Status().Witness.Votes && b.Status().Witness.Votes })
	must(t, a.TransferLeadership(ctx, "a"))
	snapshot := func() {
		must(t, a.Snapshot(ctx))
		must(t, b.Snapshot(ctx))
	}
	owner := p.dial("owner")
	turnOnAccessControl(t, owner)
	snapshot()
	fill(t, p, owner, parts[0])
	snapshot()
	fill(t, p, owner, parts[1])
	loseLock(t, a, owner)

	// b stops with all of that, and misses the last write, so the register names only a.
	beforeAlone := describeKeys(t, b, "/")
	must(t, b.Close())
	_, err := owner.Set(ctx, "/log/alone", []byte("only a has this"))
	must(t, err)
	await(t, "a to continue alone", time.Minute, func() bool { return slices.Equal(a.Status().Witness.Holders, []string{"a"}) })

	var backup bytes.Buffer
	must(t, a.Backup(ctx, &backup))
	value, _, err := p.register.Load(ctx)
	must(t, err)
	must(t, os.Mkdir(*makeIn, 0o755))
	for name, contents := range map[string][]byte{
		"backup": backup.Bytes(), "register": value, "a.txt": []byte(describeCell(t, a)), "b.txt": []byte(beforeAlone),
	} {
		WriteOnce(t, filepath.Join(*makeIn, name), contents)
	}
	// a still runs and is idle, so its files are as a crash would leave them.
	for id, dir := range p.dirs {
		files, err := os.ReadDir(dir)
		must(t, err)
		must(t, os.Mkdir(filepath.Join(*makeIn, id), 0o755))
		for _, f := range files {
			Pack(t, filepath.Join(dir, f.Name()), filepath.Join(*makeIn, id, f.Name()+".gz"))
		}
	}
}

func turnOnAccessControl(t *testing.T, c *chubby.Client) {
	ctx := within(t, time.Minute)
	_, err := c.SetACL(ctx, "/", chubby.ACLNames{Read: "everybody", Write: "everybody", ChangeACL: "admins"})
	must(t, err)
	_, err = c.Txn(ctx, chubby.Txn{Then: []chubby.Op{
		chubby.OpCreate("/acl/everybody", []byte("*\n"), chubby.CreateOptions{}),
		chubby.OpCreate("/acl/admins", []byte("client # the only one\n"), chubby.CreateOptions{}),
		chubby.OpCreate("/acl/nodes", []byte("a, b\n"), chubby.CreateOptions{}),
	}})
	must(t, err)
}

// fill stores every kind of key and lock below dir.
func fill(t *testing.T, p *pair, c *chubby.Client, dir string) {
	ctx := within(t, time.Minute)
	do := func(_ any, err error) {
		t.Helper()
		must(t, err)
	}
	do(c.Set(ctx, dir+"/config", []byte("first")))
	do(c.Set(ctx, dir+"/config", []byte("second\x00\xff")))
	do(c.Create(ctx, dir+"/empty", nil, chubby.CreateOptions{Dir: true}))
	do(c.Create(ctx, dir+"/ephemeral", []byte("mine"), chubby.CreateOptions{Ephemeral: true}))
	do(c.Create(ctx, dir+"/ttl", []byte("first"), chubby.CreateOptions{TTL: ttl}))
	do(c.Set(ctx, dir+"/ttl", []byte("keeps its end")))
	do(c.Create(ctx, dir+"/secret", []byte("for nodes"), chubby.CreateOptions{ACL: chubby.ACLNames{Read: "nodes", Write: "nodes"}}))
	do(c.Set(ctx, dir+"/count", []byte("41")))
	do(c.Add(ctx, dir+"/count", 1, 100))
	do(c.Set(ctx, dir+"/deleted", nil))
	do(c.Txn(ctx, chubby.Txn{
		If:   []chubby.Cond{chubby.At(dir+"/count", chubby.IfValue([]byte("42")))},
		Then: []chubby.Op{chubby.OpSet(dir+"/nested/txn", []byte("in a transaction")), chubby.OpDelete(dir + "/deleted")},
	}))
	handle, err := c.OpenHandle(ctx, dir+"/config", chubby.HandleOptions{Write: true})
	must(t, err)
	do(c.Set(ctx, dir+"/handle", []byte(handle.String())))

	released, err := c.Lock(ctx, dir+"/released")
	must(t, err)
	must(t, released.Unlock(ctx))
	do(c.Set(ctx, dir+"/tokens/stale", []byte(released.Sequencer().String())))
	held, err := c.Lock(ctx, dir+"/lock", chubby.LockDelay(lockDelay))
	must(t, err)
	do(c.Set(ctx, dir+"/tokens/held", []byte(held.Sequencer().String())))
	// A campaign without a value empties its key only below level 6. A replay must do the same.
	do(c.Set(ctx, dir+"/emptied", []byte("data")))
	do(c.Campaign(ctx, dir+"/emptied", nil))
	do(c.Campaign(ctx, dir+"/election", []byte("owner:80")))
	resigned, err := c.Campaign(ctx, dir+"/published", []byte("first"))
	must(t, err)
	must(t, resigned.Publish(ctx, []byte("second")))
	must(t, resigned.Resign(ctx))
	regranted, err := c.Lock(ctx, dir+"/regranted")
	must(t, err)
	do(session.Unwrap.Lock(regranted).Regrant(ctx))
	do(c.Set(ctx, dir+"/default", []byte("data")))
	s, err := c.NewSession(ctx, chubby.SessionOptions{Lease: lease * 2 / 3}) // It ends before the waiter's.
	must(t, err)
	do(s.Campaign(ctx, dir+"/default", nil, chubby.LockDelay(time.Second)))

	other := p.dial("other-" + dir[1:])
	do(c.RLock(ctx, dir+"/shared"))
	do(other.RLock(ctx, dir+"/shared"))
	var waiting sync.WaitGroup // until the test ends
	t.Cleanup(waiting.Wait)
	waiting.Go(func() { _, _ = other.Lock(t.Context(), dir+"/lock") })
	waiting.Go(func() {
		_, _ = other.Campaign(t.Context(), dir+"/default", []byte("host"), session.DefaultValue[chubby.LockOption]())
	})
	for _, path := range []string{dir + "/lock", dir + "/default"} {
		await(t, "a waiter at "+path, time.Minute, func() bool {
			l, err := c.LockInfo(ctx, path)
			return err == nil && l.Waiters == 1
		})
	}
}

// loseLock leaves a lock in its lock-delay.
func loseLock(t *testing.T, n *chubby.Node, c *chubby.Client) {
	ctx := within(t, time.Minute)
	s, err := c.NewSession(ctx, chubby.SessionOptions{Lease: 5 * time.Second})
	must(t, err)
	_, err = s.Lock(ctx, "/log/lost", chubby.LockDelay(lockDelay))
	must(t, err)
	must(t, n.EndSession(ctx, s.ID()))
}
