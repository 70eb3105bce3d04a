package trees

import (
	"errors"
	"testing"

	"github.com/chubbygo/chubby"
)

// A Watch that continues from the Tree of a missing directory gets the next write, and no earlier event.
func TestWatchContinuesFromMissingTree(t *testing.T) {
	inCell(t, false, func(e *env) {
		e.set("/other")
		for i, node := range e.cell.Nodes() { // the members forget their first events
			e.ok(node.Get(e.ctx, "/other"))
			e.ok(nil, node.Snapshot(e.ctx))
			e.cell.Restart(i)
			e.ok(nil, e.cell.Node(i).WaitReady(e.ctx))
		}
		leader := e.cell.Leader()
		e.writer = leader.Client
		cachingMember := e.cell.Node(e.cell.Add(func(o *chubby.Options) { o.CacheBytes = 1 << 20 }))
		e.ok(nil, cachingMember.WaitReady(e.ctx))
		for name, reader := range map[string]*chubby.Client{
			"the Raft leader":     leader.Client,
			"a follower":          e.cell.Node((e.cell.Index(leader) + 1) % 3).Client,
			"a member with cache": cachingMember.Client,
			"a remote client":     e.cell.Dial(),
			"a client with cache": e.cell.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 }),
		} {
			e.set("/t/deleted")
			e.ok(nil, e.writer.DeleteTree(e.ctx, "/t"))
			if _, err := reader.Get(e.ctx, "/t"); !errors.Is(err, chubby.ErrNotFound) { // a cache keeps this
				e.Fatalf("%s: Get returns %v", name, err)
			}
			read, err := reader.GetTree(e.ctx, "/t")
			if !errors.Is(err, chubby.ErrNotFound) {
				e.Fatalf("%s: GetTree returns %v, want ErrNotFound", name, err)
			}
			observed, err := e.startLoop(reader, "/t")()
			e.ok(nil, err)
			e.set("/t/first")
			e.wantFirstEvent(name+", GetTree", reader, read, "/t/first")
			e.wantFirstEvent(name+", ObserveTree", reader, observed, "/t/first")
		}
	})
}

// wantFirstEvent checks that tree is an empty Tree of the reader's epoch, and that the first file in a
// Watch from its next revision is path.
func (e *env) wantFirstEvent(name string, reader *chubby.Client, tree chubby.Tree, path string) {
	e.Helper()
	epoch, err := reader.Epoch(e.ctx)
	e.ok(nil, err)
	if tree.Len() != 0 || tree.Epoch != epoch {
		e.Errorf("%s: got %q of epoch %d, want no file and epoch %d", name, joinPaths(tree), tree.Epoch, epoch)
	}
	for event, err := range reader.Watch(e.ctx, "/t", chubby.WatchOptions{Recursive: true, From: tree.Revision + 1}) {
		if err == nil && event.Path == "/t" {
			continue
		}
		if err != nil || event.Path != path {
			e.Errorf("%s: after revision %d come %q and %v, want %s", name, tree.Revision, event.Path, err, path)
		}
		return
	}
}

// After an error other than ErrNotFound, the Tree has no revision, because it shows no state of the cell.
func TestFailedGetTreeHasNoRevision(t *testing.T) {
	onBoth(t, func(e *env) {
		e.turnOnLists()
		e.ok(e.writer.Create(e.ctx, "/t", nil, chubby.CreateOptions{Dir: true, ACL: chubby.ACLNames{Read: "none"}}))
		for path, want := range map[string]error{"/t": chubby.ErrPermission, "/missing/": chubby.ErrBadPath} {
			if tree, err := e.reader.GetTree(e.ctx, path); !errors.Is(err, want) || tree.Revision != 0 || tree.Epoch != 0 {
				e.Errorf("%s: got revision %d, epoch %d and %v, want 0, 0 and %v", path, tree.Revision, tree.Epoch, err, want)
			}
		}
	})
}
