package trees

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// env is a cell with a client that writes, and one that reads and observes /t.
type env struct {
	*testing.T
	ctx            context.Context
	cancel         func()
	cell           *chubbytest.Cell
	writer, reader *chubby.Client
	link           countingLink // of a remote reader
	pull           func() (chubby.Tree, error, bool)
	stop           func()
	last           chubby.Tree // the loop's latest Tree
	changed        []string    // its Diff from the one before
	writes         atomic.Int64
	background     sync.WaitGroup
}

func onBoth(t *testing.T, f func(*env), opts ...func(*chubby.Options)) {
	t.Run("member", func(t *testing.T) { inCell(t, false, f, opts...) })
	t.Run("remote", func(t *testing.T) { inCell(t, true, f, opts...) })
}

func inCell(t *testing.T, remote bool, f func(*env), opts ...func(*chubby.Options)) {
	synctest.Test(t, func(t *testing.T) {
		e := &env{T: t, cell: chubbytest.NewCell(t, 3, opts...)}
		e.ctx, e.cancel = context.WithTimeout(t.Context(), 10*time.Minute)
		defer e.cancel()
		for _, n := range e.cell.Nodes() {
			e.ok(nil, n.WaitReady(e.ctx))
		}
		e.writer, e.reader = e.cell.Node(1).Client, e.cell.Node(0).Client
		if remote {
			e.reader = e.cell.DialWith(func(o *chubby.DialOptions) {
				if len(opts) == 0 {
					e.link.Network, o.Network = o.Network, &e.link
				}
			})
		}
		e.observe()
		defer func() { e.stop() }()
		defer e.background.Wait()
		f(e)
	})
}

func (e *env) ok(_ any, err error) {
	if e.Helper(); err != nil {
		e.Fatal(err)
	}
}

// applied reports whether a random write succeeded. It may fail only for the shape of the tree.
func (e *env) applied(_ any, err error) bool {
	e.Helper()
	for _, refusal := range []error{chubby.ErrNotFound, chubby.ErrNotDir, chubby.ErrIsDir, chubby.ErrNotEmpty, chubby.ErrExists} {
		if errors.Is(err, refusal) {
			return false
		}
	}
	e.ok(nil, err)
	return true
}

// set writes the next number to all paths in one Txn.
func (e *env) set(paths ...string) {
	e.Helper()
	e.setTo(fmt.Append(nil, e.writes.Add(1)), paths)
}

func (e *env) setTo(value []byte, paths []string) {
	e.Helper()
	var ops []chubby.Op
	for _, p := range paths {
		ops = append(ops, chubby.OpSet(p, value))
	}
	e.ok(e.writer.Txn(e.ctx, chubby.Txn{Then: ops}))
}

func (e *env) fill(files, size int) {
	for dir := range files / 50 {
		var paths []string
		for i := range 50 {
			paths = append(paths, fmt.Sprintf("/t/d%d/f%d", dir, i))
		}
		e.setTo(make([]byte, size), paths)
	}
}

func (e *env) overflowHistory(path string) {
	for range 70 {
		e.ok(e.writer.Set(e.ctx, path, make([]byte, 256<<10)))
	}
}

// turnOnLists lets everybody do everything. The lists "some" and "none" name no client of the test.
func (e *env) turnOnLists() {
	e.ok(e.writer.SetACL(e.ctx, "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"}))
	e.setTo([]byte("*"), []string{"/acl/all"})
	e.setTo([]byte("stranger"), []string{"/acl/some", "/acl/none"})
}

// replaceCell loses two replicas, and waits until node 0 has rejoined in a new cell.
func (e *env) replaceCell() {
	e.cell.Crash(1)
	e.cell.Crash(2)
	e.cell.Restart(1)
	e.cell.Restart(2)
	for _, n := range e.cell.Nodes() {
		e.ok(nil, n.WaitReady(e.ctx))
	}
	e.writer = e.cell.Node(1).Client
}

// soon runs f when the loop is waiting.
func (e *env) soon(f func()) {
	e.background.Go(func() {
		time.Sleep(time.Second)
		f()
	})
}

func (e *env) repeat(f func()) (stop func()) {
	var stopped atomic.Bool
	e.background.Go(func() {
		for !stopped.Load() {
			f()
		}
	})
	return func() { stopped.Store(true) }
}

func (e *env) get(path string) chubby.Tree {
	e.Helper()
	tree, err := e.reader.GetTree(e.ctx, path)
	e.ok(nil, err)
	return tree
}

// observe prepares a loop, which begins when its first Tree is asked for.
func (e *env) observe() {
	e.pull, e.stop = iter.Pull2(e.reader.ObserveTree(e.ctx, "/t"))
	e.last = chubby.Tree{}
}

func (e *env) next() chubby.Tree {
	e.Helper()
	tree, err, _ := e.pull()
	e.ok(nil, err)
	e.last, e.changed = tree, tree.Diff(e.last)
	return tree
}

// want checks the loop's next Tree, which must come within 10 s.
func (e *env) want(paths, changed string) chubby.Tree {
	e.Helper()
	began := time.Now()
	tree := e.next()
	if got := strings.Join(e.changed, " "); joinPaths(tree) != paths || got != changed || time.Since(began) > 10*time.Second {
		e.Fatalf("after %v: got %q with changes %q, want %q with %q", time.Since(began), joinPaths(tree), got, paths, changed)
	}
	return tree
}

func (e *env) wantError(want error) {
	e.Helper()
	if _, err, _ := e.pull(); !errors.Is(err, want) {
		e.Fatalf("got %v, want %v", err, want)
	}
	if _, _, more := e.pull(); more {
		e.Fatal("the loop continues after its error")
	}
}

// wantDenied checks that the loop ends with ErrPermission, and that GetTree names key. Then it
// prepares a new loop.
func (e *env) wantDenied(key string) {
	e.Helper()
	e.wantError(chubby.ErrPermission)
	e.background.Wait()
	tree, err := e.reader.GetTree(e.ctx, "/t")
	if !errors.Is(err, chubby.ErrPermission) || !strings.Contains(err.Error(), key) || tree.Len() != 0 {
		e.Fatalf("got %q and %v, want ErrPermission for %s", joinPaths(tree), err, key)
	}
	e.observe()
}

func (e *env) wantLikeWalk(tree chubby.Tree) {
	e.Helper()
	if got, want := describeFiles(tree, describeFully), e.walk(describeFully); !maps.Equal(got, want) {
		e.Fatalf("got %v, but a walk finds %v", got, want)
	}
}

// walk returns the files that the writer finds below /t. Nothing may change meanwhile.
func (e *env) walk(describe func(chubby.Entry) string) map[string]string {
	files := map[string]string{}
	for dirs := []string{"/t"}; len(dirs) > 0; dirs = dirs[1:] {
		list, err := e.writer.ListContents(e.ctx, dirs[0])
		e.applied(nil, err)
		for _, f := range list {
			if f.Data != nil {
				files[f.Path] = describe(f)
			}
			if f.Stat.Children > 0 {
				dirs = append(dirs, f.Path)
			}
		}
	}
	return files
}

func describeFully(f chubby.Entry) string { return fmt.Sprintf("%#v %v", f.Data, f.Stat) }

func describeGeneration(f chubby.Entry) string { return fmt.Sprint(f.Stat.Generation) }

func describeFiles(tree chubby.Tree, describe func(chubby.Entry) string) map[string]string {
	files := map[string]string{}
	for f := range tree.All() {
		files[f.Path] = describe(f)
	}
	return files
}

func joinPaths(tree chubby.Tree) string {
	var paths []string
	for f := range tree.All() {
		paths = append(paths, f.Path)
	}
	return strings.Join(paths, " ")
}

// countingLink counts the bytes that a client receives, and shows them to onRead.
type countingLink struct {
	chubby.Network
	received atomic.Int64
	onRead   atomic.Value // func(net.Conn, []byte)
}

func (l *countingLink) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := l.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, l}, nil
}

type countingConn struct {
	net.Conn
	link *countingLink
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.link.received.Add(int64(n))
	if f, ok := c.link.onRead.Load().(func(net.Conn, []byte)); ok {
		f(c.Conn, b[:n])
	}
	return n, err
}

// wantFailure returns a check of the results of GetTree, or of a loop.
func (e *env) wantFailure(want error) func(chubby.Tree, error) {
	return func(tree chubby.Tree, err error) {
		var paths []string
		for f := range tree.All() {
			paths = append(paths, f.Path)
		}
		if e.Helper(); !errors.Is(err, want) {
			e.Errorf("got the files %v and the error %v, want %q", paths, err, want)
		}
	}
}

func (e *env) wantDiff(tree, old chubby.Tree, want string) {
	e.Helper()
	if got := strings.Join(tree.Diff(old), " "); got != want {
		e.Errorf("the difference is %q, want %q", got, want)
	}
}

// startLoop prepares a further loop, and returns the function that gets its next Tree.
func (e *env) startLoop(c *chubby.Client, path string) func() (chubby.Tree, error) {
	pull, stop := iter.Pull2(c.ObserveTree(e.ctx, path))
	e.Cleanup(stop)
	return func() (chubby.Tree, error) {
		tree, err, _ := pull()
		return tree, err
	}
}
