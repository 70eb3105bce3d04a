package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// badCall is one row: a call with bad input, the sentinel it returns, and what its text names: the field or the value, and
// the range or the cure.
type badCall struct {
	name  string
	call  func(ctx context.Context) error
	want  error
	texts []string
}

// badInput is where the rows are tried.
type badInput struct {
	node     *chubby.Node
	lock     *chubby.Lock
	handle   *chubby.Handle
	closed   *chubby.Node
	unlocked *chubby.Lock
	ended    *chubby.Session
	shut     *chubby.Handle
}

func newBadInput(t *testing.T) *badInput {
	t.Helper()
	open := func() *chubby.Node {
		n, err := chubby.Open(chubby.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		return n
	}
	b := &badInput{node: open(), closed: open()}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	_, err := b.node.Set(ctx, "/file", []byte("text"))
	must(err)
	_, err = b.node.Set(ctx, "/number", []byte("7"))
	must(err)
	_, err = b.node.Set(ctx, "/dir/child", nil)
	must(err)
	_, err = b.node.Set(ctx, "/held", nil)
	must(err)
	b.lock, err = b.node.Lock(ctx, "/held")
	must(err)
	b.unlocked, err = b.node.Lock(ctx, "/free")
	must(err)
	must(b.unlocked.Unlock(ctx))
	b.handle, err = b.node.OpenHandle(ctx, "/file", chubby.HandleOptions{})
	must(err)
	b.shut, err = b.node.OpenHandle(ctx, "/file", chubby.HandleOptions{Write: true})
	must(err)
	must(b.shut.Close(ctx))
	b.ended, err = b.node.NewSession(ctx, chubby.SessionOptions{})
	must(err)
	must(b.ended.Close(ctx))
	must(b.closed.Close())
	return b
}

// badPaths are forms that no call takes, with what the text says about them.
var badPaths = map[string]struct{ path, text string }{
	"empty":             {"", `the root is "/"`},
	"two slashes":       {"/a//b", "one \"/\""},
	"slashes in front":  {"//a", "one \"/\""},
	"slashes behind":    {"/a//", "one \"/\""},
	"only slashes":      {"///", "one \"/\""},
	"a dot":             {"/a/./b", "nothing is relative"},
	"two dots":          {"/a/../b", "nothing is relative"},
	"two dots in front": {"../a", "nothing is relative"},
	"a NUL":             {"/a\x00b", "NUL"},
	"no UTF-8":          {"/a\xff", "UTF-8"},
	"half a rune":       {"/\xe2\x82", "UTF-8"},
	"1,025 bytes":       {"/" + strings.Repeat("a/", 12) + strings.Repeat(strings.Repeat("b", 249)+"/", 4) + "b", "at most 1024"},
	"33 parts":          {strings.Repeat("/a", 33), "at most 32"},
	"all cells":         {"/ls", "/ls/<cell>/"},
	"another cell":      {"/ls/other/a", `this is cell "local"`},
	"ls inside a cell":  {"/ls/local/ls/a", "the name ls is taken"},
	"a cell and slash":  {"/ls/local//a", "one \"/\""},
}

// pathCalls are the calls that take a path.
func (b *badInput) pathCalls(path string) map[string]func(ctx context.Context) error {
	n := b.node
	return map[string]func(ctx context.Context) error{
		"Get":     func(ctx context.Context) error { _, err := n.Get(ctx, path); return err },
		"FastGet": func(ctx context.Context) error { _, err := n.FastGet(ctx, path); return err },
		"Set":     func(ctx context.Context) error { _, err := n.Set(ctx, path, nil); return err },
		"Create": func(ctx context.Context) error {
			_, err := n.Create(ctx, path, nil, chubby.CreateOptions{})
			return err
		},
		"CompareAndSwap": func(ctx context.Context) error { _, err := n.CompareAndSwap(ctx, path, nil, nil); return err },
		"Add":            func(ctx context.Context) error { _, err := n.Add(ctx, path, 1, 9); return err },
		"Delete":         func(ctx context.Context) error { return n.Delete(ctx, path) },
		"DeleteTree":     func(ctx context.Context) error { return n.DeleteTree(ctx, path) },
		"List":           func(ctx context.Context) error { _, err := n.List(ctx, path); return err },
		"ListContents":   func(ctx context.Context) error { _, err := n.ListContents(ctx, path); return err },
		"Stat":           func(ctx context.Context) error { _, err := n.Stat(ctx, path); return err },
		"Txn": func(ctx context.Context) error {
			_, err := n.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet(path, nil)}})
			return err
		},
		"At": func(ctx context.Context) error {
			_, err := n.Txn(ctx, chubby.Txn{If: []chubby.Cond{chubby.At(path, chubby.IfAbsent())}, Then: []chubby.Op{chubby.OpSet("/a", nil)}})
			return err
		},
		"Lock":     func(ctx context.Context) error { _, err := n.Lock(ctx, path); return err },
		"TryRLock": func(ctx context.Context) error { _, err := n.TryRLock(ctx, path); return err },
		"LockInfo": func(ctx context.Context) error { _, err := n.LockInfo(ctx, path); return err },
		"Campaign": func(ctx context.Context) error { _, err := n.Campaign(ctx, path, nil); return err },
		"Leader":   func(ctx context.Context) error { _, err := n.Leader(ctx, path); return err },
		"SetACL":   func(ctx context.Context) error { _, err := n.SetACL(ctx, path, chubby.ACLNames{}); return err },
		"ACLInfo":  func(ctx context.Context) error { _, err := n.ACLInfo(ctx, path); return err },
		"OpenHandle": func(ctx context.Context) error {
			_, err := n.OpenHandle(ctx, path, chubby.HandleOptions{Write: true, Create: true})
			return err
		},
		"TryWithLock": func(ctx context.Context) error {
			return n.TryWithLock(ctx, path, func(context.Context, *chubby.Lock) error { return nil })
		},
		"Locks": func(ctx context.Context) error {
			for _, err := range n.Locks(ctx, path) {
				return err
			}
			return nil
		},
		"Watch":   func(ctx context.Context) error { return watchError(n.Watch(ctx, path, chubby.WatchOptions{})) },
		"Observe": func(ctx context.Context) error { return watchError(n.Observe(ctx, path)) },
	}
}

func watchError[T any](events iter.Seq2[T, error]) (err error) {
	for _, err = range events {
	}
	return err
}

// rows are the calls other than those whose path is bad.
func (b *badInput) rows() []badCall {
	n := b.node
	bad, big := chubby.ErrBadOptions, make([]byte, 256<<10+1)
	lock := func(opts ...chubby.LockOption) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.Lock(ctx, "/x", opts...); return err }
	}
	session := func(o chubby.SessionOptions) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.NewSession(ctx, o); return err }
	}
	set := func(path string, data []byte, conds ...chubby.Cond) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.Set(ctx, path, data, conds...); return err }
	}
	txn := func(x chubby.Txn) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.Txn(ctx, x); return err }
	}
	handle := func(path string, o chubby.HandleOptions) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.OpenHandle(ctx, path, o); return err }
	}
	acl := func(a chubby.ACLNames) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := n.Create(ctx, "/x", nil, chubby.CreateOptions{ACL: a})
			return err
		}
	}
	create := func(o chubby.CreateOptions) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.Create(ctx, "/x", nil, o); return err }
	}
	check := func(change func(*chubby.Sequencer)) func(context.Context) error {
		return func(ctx context.Context) error { s := b.lock.Sequencer(); change(&s); return n.CheckSequencer(ctx, s) }
	}
	parse := func(text string) func(context.Context) error {
		return func(ctx context.Context) error { _, err := n.ParseHandle(ctx, text); return err }
	}
	text := b.handle.String()
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	late, cancelLate := context.WithDeadline(context.Background(), time.Unix(0, 0))
	cancelLate()
	many := make([]chubby.Op, 257)
	for i := range many {
		many[i] = chubby.OpGet("/a")
	}
	return []badCall{
		{"a TTL below 0", create(chubby.CreateOptions{TTL: -time.Second}), bad, []string{"CreateOptions.TTL -1s", "1s to 87600h0m0s", "0 for a file that stays"}},
		{"a TTL below 1 s", create(chubby.CreateOptions{TTL: time.Millisecond}), bad, []string{"CreateOptions.TTL 1ms", "1s to 87600h0m0s"}},
		{"the TTL of a directory", create(chubby.CreateOptions{TTL: time.Hour, Dir: true}), bad, []string{"CreateOptions.TTL", "set it for the files in it"}},
		{"the TTL of an ephemeral file", create(chubby.CreateOptions{TTL: time.Hour, Ephemeral: true}), bad, []string{"CreateOptions.TTL", "use one of the two"}},
		{"lock-delay below 0", lock(chubby.LockDelay(-1)), bad, []string{"LockDelay -1ns", "0 to 1m0s"}},
		{"lock-delay above a minute", lock(chubby.LockDelay(time.Minute + 1)), bad, []string{"LockDelay 1m0.000000001s", "0 to 1m0s"}},
		{"lock-delay without end", lock(chubby.LockDelay(math.MaxInt64)), bad, []string{"LockDelay", "0 to 1m0s"}},
		{"MaxHold of 0", lock(chubby.MaxHold(0)), bad, []string{"MaxHold 0s", "leave the option out"}},
		{"MaxHold below 0", lock(chubby.MaxHold(-time.Second)), bad, []string{"MaxHold -1s", "use "}},
		{"MaxHold without end", lock(chubby.MaxHold(math.MaxInt64)), bad, []string{"MaxHold", "use "}},
		{"lease below a second", session(chubby.SessionOptions{Lease: time.Second - 1}), bad, []string{"SessionOptions.Lease 999.999999ms", "1s to 1h0m0s"}},
		{"lease below 0", session(chubby.SessionOptions{Lease: -1}), bad, []string{"SessionOptions.Lease -1ns", "1s to 1h0m0s"}},
		{"lease above an hour", session(chubby.SessionOptions{Lease: time.Hour + 1}), bad, []string{"SessionOptions.Lease", "1s to 1h0m0s"}},
		{"lease without end", session(chubby.SessionOptions{Lease: math.MaxInt64}), bad, []string{"SessionOptions.Lease", "1s to 1h0m0s"}},
		{"grace above an hour", session(chubby.SessionOptions{Grace: time.Hour + 1}), bad, []string{"grace period", "at most 1h0m0s"}},
		{"grace without end", session(chubby.SessionOptions{Grace: math.MaxInt64}), bad, []string{"grace period", "at most 1h0m0s"}},
		{"long session name", session(chubby.SessionOptions{Name: strings.Repeat("n", 256)}), bad, []string{"SessionOptions.Name", "at most 255"}},
		{"session name with a line's end", session(chubby.SessionOptions{Name: "a\nb"}), bad, []string{"SessionOptions.Name", "printable"}},
		{"session name without UTF-8", session(chubby.SessionOptions{Name: "\xff"}), bad, []string{"SessionOptions.Name", "UTF-8"}},

		{"contents above the limit", set("/x", big), chubby.ErrTooLarge, []string{"262145", "at most 262144", "Limits.ValueBytes"}},
		{"old contents above the limit", func(ctx context.Context) error { _, err := n.CompareAndSwap(ctx, "/file", big, nil); return err }, chubby.ErrTooLarge, []string{"old", "at most 262144"}},
		{"IfValue above the limit", set("/file", nil, chubby.IfValue(big)), chubby.ErrTooLarge, []string{"IfValue", "at most 262144"}},
		{"value of an election above the limit", func(ctx context.Context) error { _, err := n.Campaign(ctx, "/x", big); return err }, chubby.ErrTooLarge, []string{"at most 262144"}},
		{"contents of a handle above the limit", handle("/x", chubby.HandleOptions{Write: true, Create: true, Data: big}), chubby.ErrTooLarge, []string{"at most 262144"}},
		{"writing the root", set("/", nil), chubby.ErrBadPath, []string{"root"}},
		{"deleting the root", func(ctx context.Context) error { return n.Delete(ctx, "/") }, chubby.ErrBadPath, []string{"root"}},
		{"deleting everything", func(ctx context.Context) error { return n.DeleteTree(ctx, "/") }, chubby.ErrBadPath, []string{"root"}},
		{"locking the root", func(ctx context.Context) error { _, err := n.Lock(ctx, "/"); return err }, chubby.ErrBadPath, []string{"root"}},
		{"a directory with contents", func(ctx context.Context) error {
			_, err := n.Create(ctx, "/x", []byte("a"), chubby.CreateOptions{Dir: true})
			return err
		}, bad, []string{"CreateOptions.Dir", "pass no data"}},
		{"adding less than nothing", func(ctx context.Context) error { _, err := n.Add(ctx, "/number", -1, 9); return err }, bad, []string{"delta -1", "at least 0"}},
		{"taking away less than nothing", func(ctx context.Context) error { _, err := n.Sub(ctx, "/number", -1, 0); return err }, bad, []string{"delta", "at least 0"}},
		{"adding the smallest number", func(ctx context.Context) error { _, err := n.Add(ctx, "/number", math.MinInt64, 9); return err }, bad, []string{"delta -9223372036854775808", "at least 0"}},
		{"adding to a text", func(ctx context.Context) error { _, err := n.Add(ctx, "/file", 1, 9); return err }, chubby.ErrNotNumber, []string{"/file", "no newline, spaces"}},
		{"adding beyond the bound", func(ctx context.Context) error { _, err := n.Add(ctx, "/number", 3, 9); return err }, chubby.ErrBound, []string{"/number"}},
		{"adding beyond 64 bits", func(ctx context.Context) error {
			_, err := n.Add(ctx, "/number", math.MaxInt64, math.MaxInt64)
			return err
		}, chubby.ErrBound, []string{"/number"}},
		{"writing a directory", set("/dir", nil), chubby.ErrIsDir, []string{"/dir"}},
		{"a file as a directory", set("/file/x", nil), chubby.ErrNotDir, []string{"/file/x"}},
		{"deleting a directory with children", func(ctx context.Context) error { return n.Delete(ctx, "/dir") }, chubby.ErrNotEmpty, []string{"/dir"}},
		{"deleting what is locked", func(ctx context.Context) error { return n.Delete(ctx, "/held") }, chubby.ErrLockHeld, []string{"/held"}},

		{"a condition that is empty", set("/file", nil, chubby.Cond{}), bad, []string{"condition 0", "use IfGeneration"}},
		{"a Txn's condition that is empty", txn(chubby.Txn{If: []chubby.Cond{{}}}), bad, []string{"condition 0", "use IfGeneration"}},
		{"a Txn's condition without At", txn(chubby.Txn{If: []chubby.Cond{chubby.IfAbsent()}}), bad, []string{"Txn.If[0]", "At(path"}},
		{"a Txn's operation that is empty", txn(chubby.Txn{Then: []chubby.Op{{}}}), bad, []string{"operation 0", "use OpGet"}},
		{"a Txn's else that is empty", txn(chubby.Txn{Else: []chubby.Op{{}}}), bad, []string{"operation 0", "use OpGet"}},
		{"a Txn that adds less than nothing", txn(chubby.Txn{Then: []chubby.Op{chubby.OpAdd("/number", -1, 9)}}), bad, []string{"OpAdd", "at least 0"}},
		{"a Txn of 257 operations", txn(chubby.Txn{Then: many}), bad, []string{"257", "at most 256"}},
		{"a Txn that writes the root", txn(chubby.Txn{Then: []chubby.Op{chubby.OpSet("/", nil)}}), chubby.ErrBadPath, []string{"root"}},
		{"a Txn with large contents", txn(chubby.Txn{Then: []chubby.Op{chubby.OpSet("/x", big)}}), chubby.ErrTooLarge, []string{"at most 262144"}},
		{"a Txn's directory with contents", txn(chubby.Txn{Then: []chubby.Op{chubby.OpCreate("/x", []byte("a"), chubby.CreateOptions{Dir: true})}}), bad, []string{"CreateOptions.Dir", "pass no data"}},
		{"a Txn whose second operation fails", txn(chubby.Txn{Then: []chubby.Op{chubby.OpSet("/x", nil), chubby.OpSet("/dir", nil)}}), chubby.ErrIsDir, []string{"/dir"}},
		{"257 conditions", set("/x", nil, slices.Repeat([]chubby.Cond{chubby.IfAbsent()}, 257)...), bad, []string{"257 conditions", "at most 256"}},
		{"an ACL's path", acl(chubby.ACLNames{Read: "/acl/a"}), bad, []string{"Read", "without the directory"}},
		{"an ACL of a long name", acl(chubby.ACLNames{Read: strings.Repeat("a", 256)}), bad, []string{"Read", "at most 255 bytes"}},
		{"an ACL with a slash", acl(chubby.ACLNames{Write: "a/b"}), bad, []string{"Write", "name of a file in /acl"}},
		{"an ACL that is ..", acl(chubby.ACLNames{ChangeACL: ".."}), bad, []string{"ChangeACL", "name of a file in /acl"}},
		{"an ACL without UTF-8", acl(chubby.ACLNames{Read: "\xff"}), bad, []string{"Read", "name of a file in /acl"}},

		{"a handle that makes nothing, with contents", handle("/file", chubby.HandleOptions{Data: []byte("a")}), bad, []string{"HandleOptions", "set Create"}},
		{"a handle that makes nothing, ephemeral", handle("/file", chubby.HandleOptions{Ephemeral: true}), bad, []string{"HandleOptions", "set Create"}},
		{"a handle on a directory with contents", handle("/x", chubby.HandleOptions{Write: true, Create: true, Dir: true, Data: []byte("a")}), bad, []string{"HandleOptions.Dir", "pass no data"}},
		{"a handle on nothing", handle("/nothing", chubby.HandleOptions{}), chubby.ErrNotFound, []string{"/nothing"}},
		{"writing through a handle for reading", func(ctx context.Context) error { _, err := b.handle.SetContents(ctx, nil); return err }, chubby.ErrPermission, []string{"/file"}},
		{"locking through a handle for reading", func(ctx context.Context) error { _, err := b.handle.TryAcquire(ctx, chubby.Exclusive); return err }, chubby.ErrPermission, []string{"/file"}},
		{"deleting through a handle for reading", func(ctx context.Context) error { return b.handle.Delete(ctx) }, chubby.ErrPermission, []string{"/file"}},
		{"names through a handle for reading", func(ctx context.Context) error { _, err := b.handle.SetACL(ctx, chubby.ACLNames{}); return err }, chubby.ErrPermission, []string{"/file"}},
		{"reading through a closed handle", func(ctx context.Context) error { _, err := b.shut.GetContentsAndStat(ctx); return err }, chubby.ErrClosed, []string{"/file"}},
		{"writing through a closed handle", func(ctx context.Context) error { _, err := b.shut.SetContents(ctx, nil); return err }, chubby.ErrClosed, []string{"/file"}},
		{"locking through a closed handle", func(ctx context.Context) error { _, err := b.shut.Acquire(ctx, chubby.Exclusive); return err }, chubby.ErrClosed, []string{"/file"}},
		{"releasing what a handle does not hold", func(ctx context.Context) error { return b.handle.Release(ctx) }, chubby.ErrNotHeld, []string{"/file"}},
		{"a sequencer of a handle without lock", func(context.Context) error { _, err := b.handle.GetSequencer(); return err }, chubby.ErrNotHeld, []string{"/file"}},
		{"a handle's text that is empty", parse(""), chubby.ErrBadHandle, nil},
		{"a handle's text that is cut", parse(text[:len(text)-1]), chubby.ErrBadHandle, nil},
		{"a handle's text with more", parse(text + "0"), chubby.ErrBadHandle, nil},
		{"a handle's text of another path", parse(strings.Replace(text, "/file", "/held", 1)), chubby.ErrBadHandle, nil},
		{"a sequencer as a handle's text", parse(b.lock.Sequencer().String()), chubby.ErrBadHandle, nil},

		{"unlocking twice", func(ctx context.Context) error { return b.unlocked.Unlock(ctx) }, chubby.ErrNotHeld, []string{"/free"}},
		{"locking what is locked, at once", func(ctx context.Context) error { _, err := n.TryLock(ctx, "/held"); return err }, chubby.ErrLockHeld, []string{"/held"}},
		{"a lock of a closed session", func(ctx context.Context) error { _, err := b.ended.Lock(ctx, "/x"); return err }, chubby.ErrSessionExpired, []string{"/x"}},
		{"an entry of a closed session", func(ctx context.Context) error {
			_, err := b.ended.Create(ctx, "/x", nil, chubby.CreateOptions{Ephemeral: true})
			return err
		}, chubby.ErrSessionExpired, []string{"/x"}},
		{"a sequencer of another cell", check(func(s *chubby.Sequencer) { s.Cell = "other" }), chubby.ErrStaleSequencer, []string{"/held"}},
		{"a sequencer of another epoch", check(func(s *chubby.Sequencer) { s.Epoch++ }), chubby.ErrStaleSequencer, []string{"/held"}},
		{"a sequencer of another path", check(func(s *chubby.Sequencer) { s.Path = "/free" }), chubby.ErrStaleSequencer, []string{"/free"}},
		{"a sequencer of another mode", check(func(s *chubby.Sequencer) { s.Mode = chubby.Shared }), chubby.ErrStaleSequencer, []string{"/held"}},
		{"an older sequencer", check(func(s *chubby.Sequencer) { s.Generation-- }), chubby.ErrStaleSequencer, []string{"/held"}},
		{"a sequencer of the future", check(func(s *chubby.Sequencer) { s.Generation++ }), chubby.ErrStaleSequencer, []string{"/held"}},
		{"no sequencer", check(func(s *chubby.Sequencer) { *s = chubby.Sequencer{} }), chubby.ErrStaleSequencer, nil},
		{"a write under an older sequencer", set("/x", nil, chubby.IfHolds(func() chubby.Sequencer { s := b.lock.Sequencer(); s.Generation--; return s }())), chubby.ErrStaleSequencer, nil},

		{"a context that has ended: Get", func(context.Context) error { _, err := n.Get(ended, "/file"); return err }, context.Canceled, []string{"get /file"}},
		{"a context that has ended: Set", func(context.Context) error { _, err := n.Set(ended, "/x", nil); return err }, context.Canceled, []string{"set /x"}},
		{"a context that has ended: Lock", func(context.Context) error { _, err := n.Lock(ended, "/x"); return err }, context.Canceled, []string{"lock /x"}},
		{"a context that has ended: Txn", func(context.Context) error { _, err := n.Txn(ended, chubby.Txn{Then: many[:1]}); return err }, context.Canceled, []string{"txn"}},
		{"a context that has ended: NewSession", func(context.Context) error { _, err := n.NewSession(ended, chubby.SessionOptions{}); return err }, context.Canceled, []string{"session"}},
		{"a deadline long ago: Get", func(context.Context) error { _, err := n.Get(late, "/file"); return err }, context.DeadlineExceeded, []string{"get /file"}},
		{"a deadline long ago: Delete", func(context.Context) error { return n.Delete(late, "/file") }, context.DeadlineExceeded, []string{"delete /file"}},
		{"a deadline long ago: Campaign", func(context.Context) error { _, err := n.Campaign(late, "/x", nil); return err }, context.DeadlineExceeded, []string{"/x"}},
		{"a closed node: Get", func(ctx context.Context) error { _, err := b.closed.Get(ctx, "/a"); return err }, chubby.ErrClosed, []string{"get /a"}},
		{"a closed node: Set", func(ctx context.Context) error { _, err := b.closed.Set(ctx, "/a", nil); return err }, chubby.ErrClosed, []string{"set /a"}},
		{"a closed node: Lock", func(ctx context.Context) error { _, err := b.closed.Lock(ctx, "/a"); return err }, chubby.ErrClosed, []string{"lock /a"}},
		{"a closed node: Members", func(ctx context.Context) error { _, err := b.closed.Members(ctx); return err }, chubby.ErrClosed, nil},

		{"a member without a name", func(ctx context.Context) error { return n.AddVoter(ctx, "", "127.0.0.1:1") }, bad, []string{"empty"}},
		{"a member without a port", func(ctx context.Context) error { return n.AddVoter(ctx, "b", "127.0.0.1") }, bad, []string{"host:port"}},
		{"a nonvoter without an address", func(ctx context.Context) error { return n.AddNonvoter(ctx, "b", "") }, bad, []string{"host:port"}},
		{"removing nobody", func(ctx context.Context) error { return n.RemoveMember(ctx, "nobody") }, chubby.ErrNotFound, []string{"nobody"}},
		{"replacing nobody", func(ctx context.Context) error { return n.ReplaceMember(ctx, "nobody", nil) }, chubby.ErrNotFound, []string{"nobody"}},
		{"checking nobody", func(ctx context.Context) error { return n.CheckMember(ctx, "nobody") }, chubby.ErrNotFound, []string{"nobody"}},
		{"a snapshot of nobody", func(ctx context.Context) error { return n.SnapshotMember(ctx, "nobody") }, chubby.ErrNotFound, []string{"nobody"}},
		{"ending no session", func(ctx context.Context) error { return n.EndSession(ctx, 0) }, chubby.ErrNotFound, []string{"end session 0"}},
		{"a backup into nothing", func(ctx context.Context) error { return n.Backup(ctx, nil) }, bad, []string{"nothing to write to"}},
		{"asking no address", func(ctx context.Context) error { _, err := chubby.Probe(ctx, chubby.DialOptions{}); return err }, bad, []string{"Addrs"}},
		{"asking an address without a port", func(ctx context.Context) error {
			_, err := chubby.Probe(ctx, chubby.DialOptions{Addrs: []string{"localhost"}})
			return err
		}, bad, []string{"Addrs[0]", "host:port"}},
		{"asking a closed node", func(ctx context.Context) error { _, err := b.closed.Probe(ctx); return err }, chubby.ErrClosed, nil},
		{"locks of a closed node", func(ctx context.Context) error {
			for _, err := range b.closed.Locks(ctx, "/") {
				return err
			}
			return nil
		}, chubby.ErrClosed, nil},
		{"sessions of a closed node", func(ctx context.Context) error {
			for _, err := range b.closed.Sessions(ctx) {
				return err
			}
			return nil
		}, chubby.ErrClosed, nil},
		{"a backup of a closed node", func(ctx context.Context) error { return b.closed.Backup(ctx, io.Discard) }, chubby.ErrClosed, nil},
		{"leadership to nobody", func(ctx context.Context) error { return n.TransferLeadership(ctx, "nobody") }, chubby.ErrNotFound, []string{"nobody"}},
	}
}

// TestBadCalls tries what nobody should pass: each call says with its sentinel and in words what is wrong and what would be
// right, and changes nothing.
func TestBadCalls(t *testing.T) {
	b := newBadInput(t)
	count := 0
	try := func(c badCall) {
		count++
		t.Run(c.name, func(t *testing.T) {
			before := b.node.Status()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := c.call(ctx)
			if !errors.Is(err, c.want) || err == nil {
				t.Fatalf("got %v, want %v", err, c.want)
			}
			if errors.Is(err, chubby.ErrUncertain) {
				t.Errorf("%v: what is bad is refused for certain", err)
			}
			for _, text := range c.texts {
				if !strings.Contains(err.Error(), text) {
					t.Errorf("%q is not in %v", text, err)
				}
			}
			after := b.node.Status()
			if after.Revision != before.Revision || after.Entries != before.Entries || after.Locks != before.Locks || after.Waiters != 0 || after.Sessions != before.Sessions {
				t.Errorf("something changed: %+v, before: %+v", after, before)
			}
		})
	}
	for _, form := range slices.Sorted(maps.Keys(badPaths)) {
		p := badPaths[form]
		calls := b.pathCalls(p.path)
		for _, name := range slices.Sorted(maps.Keys(calls)) {
			try(badCall{name + " of a path: " + form, calls[name], chubby.ErrBadPath, []string{p.text}})
		}
	}
	for _, c := range b.rows() {
		try(c)
	}
	if count < 150 {
		t.Errorf("%d rows, want at least 150", count)
	}
}

// Each bit of a sequencer's text and binary form counts.
func TestSequencerBits(t *testing.T) {
	s := chubby.Sequencer{Cell: "local", Epoch: 1792584000000, Path: "/a/lock", Mode: chubby.Exclusive, Generation: 1 << 40}
	binary, err := s.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	for name, form := range map[string]struct {
		bytes []byte
		parse func([]byte) error
	}{
		"text":   {[]byte(s.String()), func(b []byte) error { return new(chubby.Sequencer).UnmarshalText(b) }},
		"binary": {binary, func(b []byte) error { return new(chubby.Sequencer).UnmarshalBinary(b) }},
	} {
		t.Run(name, func(t *testing.T) {
			if err := form.parse(form.bytes); err != nil {
				t.Fatal(err)
			}
			for i := range 8 * len(form.bytes) {
				b := slices.Clone(form.bytes)
				b[i/8] ^= 1 << (i % 8)
				if err := form.parse(b); !errors.Is(err, chubby.ErrBadSequencer) {
					t.Errorf("bit %d of byte %d: got %v, want ErrBadSequencer", i%8, i/8, err)
				}
			}
			for i := range form.bytes {
				if err := form.parse(form.bytes[:i]); !errors.Is(err, chubby.ErrBadSequencer) {
					t.Errorf("%d bytes: got %v, want ErrBadSequencer", i, err)
				}
			}
			for _, more := range []byte{0, '0', ':', 0xff} {
				if err := form.parse(append(slices.Clone(form.bytes), more)); !errors.Is(err, chubby.ErrBadSequencer) {
					t.Errorf("%q behind it: got %v, want ErrBadSequencer", more, err)
				}
			}
		})
	}
}

// What Open cannot use stays as it is.
func TestBadDirectories(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, []byte("mine"), 0o600); err != nil {
		t.Fatal(err)
	}
	foreign := filepath.Join(dir, "foreign")
	if err := os.Mkdir(foreign, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(foreign, "log.db"), []byte("no log"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		dir  string
		want error
	}{
		"a file":         {file, nil},
		"below a file":   {filepath.Join(file, "x"), nil},
		"a foreign file": {foreign, chubby.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			before := contentsBelow(t, dir)
			n, err := chubby.Open(chubby.Options{Dir: c.dir})
			if err == nil {
				n.Close()
				t.Fatal("opened")
			}
			if c.want != nil && !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.dir) {
				t.Errorf("got %v, want %v with the directory", err, c.want)
			}
			if after := contentsBelow(t, dir); after != before {
				t.Errorf("files were %s, are %s", before, after)
			}
		})
	}
}

// contentsBelow lists the files below dir with their contents.
func contentsBelow(t *testing.T, dir string) string {
	t.Helper()
	var list []string
	err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		list = append(list, fmt.Sprintf("%s=%q", path, b))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(list, " ")
}
