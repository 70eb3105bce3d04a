package rights

import (
	"context"
	"flag"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of the random test")
	seeds     = flag.Uint64("seeds", 6, "how many seeds the random test runs")
)

var (
	// dataPaths are where the administrator writes. Each may be a file, a directory or absent.
	dataPaths = []string{"/password", "/vault", "/vault/a", "/vault/d", "/vault/d/b", "/app", "/app/key", "/app/open"}
	listPaths = []string{"/acl", "/acl/admins", "/acl/ops", "/acl/everybody", "/acl/new"}
	allPaths  = slices.Concat(dataPaths, listPaths)

	// The administrator's values are unique, and nobody else writes such a value.
	secretPattern = regexp.MustCompile(`secret-\d+`)
)

// A writer makes random calls of every kind, while the administrator writes secrets, and sometimes adds
// the writer to a Read list. The writer never gains a right by itself, and learns only those secrets
// that were stored at a moment when it might read them.
func TestRandomWriterGainsNothing(t *testing.T) {
	learned := 0
	count := *seeds
	if !slow.Enabled() {
		count = min(count, 2)
	}
	for seed := *firstSeed; seed < *firstSeed+count; seed++ {
		runCase(t, fmt.Sprint("seed=", seed), func(t *testing.T) {
			p := newPlay(t, seed)
			for range 400 {
				if p.random.IntN(3) == 0 {
					p.administer()
				} else {
					p.checkCall()
				}
			}
			learned += p.learned
		})
	}
	if learned == 0 && !t.Failed() {
		t.Error("the writer has never read a secret, so the test shows nothing")
	}
}

// rights are those of the writer at one path.
type rights struct{ read, write, change bool }

// view is what the administrator sees between two calls.
type view struct {
	lists  map[string]string // the contents of each list, by path
	values map[string]string // the contents of each file in dataPaths
	rights map[string]rights // for each of allPaths
}

// play is one run of the random test.
type play struct {
	guardedCell
	random *rand.Rand
	writer *chubby.Client

	now       view
	revisions []uint64        // of the administrator's writes
	readable  map[string]bool // the secrets that the writer might read at some moment
	learned   int             // how often a call has revealed a secret
}

func newPlay(t *testing.T, seed uint64) *play {
	c := newGuardedCell(t, 1)
	p := &play{guardedCell: c, random: rand.New(rand.NewPCG(seed, 0)), writer: c.Dial(), readable: make(map[string]bool)}
	p.createDir("/vault", chubby.ACLNames{Read: "ops"})
	p.createDir("/vault/d", chubby.ACLNames{})
	p.createDir("/app", chubby.ACLNames{})
	for path, list := range map[string]string{"/password": "ops", "/app/key": "admins"} {
		p.set(path, "")
		p.setACL(path, chubby.ACLNames{Read: list})
	}
	p.revisions = append(p.revisions, p.set("/vault/a", "secret-0"))
	p.look()
	return p
}

func pick[T any](p *play, from ...T) T { return from[p.random.IntN(len(from))] }

// look updates the view. It works out the writer's rights from the names and contents of the lists, so
// that it does not rely on the checks that are under test.
func (p *play) look() {
	ctx := p.t.Context()
	v := view{make(map[string]string), make(map[string]string), make(map[string]rights)}
	lists, err := p.admin.ListContents(ctx, "/acl")
	must(p.t, err)
	for _, e := range lists {
		v.lists[e.Path] = string(e.Data)
	}
	isOn := func(list string) bool {
		return v.lists["/acl/"+list] == "*" || strings.Contains(v.lists["/acl/"+list], "client")
	}
	for _, path := range allPaths {
		info, err := p.admin.ACLInfo(ctx, path)
		must(p.t, err)
		v.rights[path] = rights{isOn(info.Names.Read), isOn(info.Names.Write), isOn(info.Names.ChangeACL)}
		if e, err := p.admin.Get(ctx, path); err == nil {
			v.values[path] = string(e.Data)
			p.readable[v.values[path]] = p.readable[v.values[path]] || v.rights[path].read
		}
	}
	p.now = v
}

// administer makes one random call as the administrator. Errors do not matter, because the writer may
// have turned any path into a file or a directory.
func (p *play) administer() {
	ctx, path := p.t.Context(), pick(p, dataPaths...)
	switch p.random.IntN(10) {
	case 0, 1:
		p.set("/acl/ops", pick(p, "n0", "n0", "n0\nclient"))
	case 2, 3:
		p.admin.SetACL(ctx, path, chubby.ACLNames{
			Read: pick(p, "ops", "ops", "admins"), Write: pick(p, "everybody", "everybody", "everybody", "admins"), ChangeACL: "admins",
		})
	case 4:
		p.admin.Delete(ctx, path)
	default:
		if stat, err := p.admin.Set(ctx, path, fmt.Append(nil, "secret-", len(p.revisions))); err == nil {
			p.revisions = append(p.revisions, stat.Revision)
		}
	}
	p.look()
}

// checkCall makes one random call as the writer, and checks what that call has changed and revealed.
func (p *play) checkCall() {
	before, path := p.now, pick(p, allPaths...)
	calls := p.calls(path)
	name := pick(p, slices.Sorted(maps.Keys(calls))...)
	result := calls[name](p.t.Context())
	p.look()

	if !maps.Equal(p.now.lists, before.lists) {
		p.t.Fatalf("%s of %s has changed the lists from %q to %q", name, path, before.lists, p.now.lists)
	}
	for _, at := range allPaths {
		// A principal that may read a path may give a new key there its own lists.
		had, has := before.rights[at], p.now.rights[at]
		if !had.change && (has.write && !had.write || !had.read && (has.read || has.change)) {
			p.t.Fatalf("%s of %s has changed the writer's rights at %s from %+v to %+v", name, path, at, had, has)
		}
	}
	for _, secret := range secretPattern.FindAllString(fmt.Sprintf("%s", result), -1) {
		if p.learned++; !p.readable[secret] {
			p.t.Fatalf("%s of %s has revealed %s, which the writer might never read", name, path, secret)
		}
	}
}

// calls returns the writer's calls at path, by name. Each returns all that it has learned.
func (p *play) calls(path string) map[string]func(context.Context) any {
	w, own := p.writer, []byte("client")
	lists := []string{"", "", "everybody", "everybody", "ops", "admins"}
	names := chubby.ACLNames{Read: pick(p, lists...), Write: pick(p, lists...), ChangeACL: pick(p, lists...)}
	create := pick(p, chubby.CreateOptions{}, chubby.CreateOptions{Ephemeral: true}, chubby.CreateOptions{TTL: time.Hour})
	create.ACL = names
	from, other := pick(p, p.revisions...), pick(p, allPaths...)

	// A call whose condition holds confirms a guess. The writer always guesses right.
	guess := []byte(p.now.values[path])
	confirmed := func(_ any, err error) any {
		if err != nil {
			return err
		}
		return guess
	}
	txn := func(ops ...chubby.Op) func(context.Context) any {
		return func(ctx context.Context) any { return both(w.Txn(ctx, chubby.Txn{Then: ops})) }
	}
	withHandle := func(use func(context.Context, *chubby.Handle) any) func(context.Context) any {
		options := pick(p,
			chubby.HandleOptions{Write: true}, chubby.HandleOptions{ChangeACL: true},
			chubby.HandleOptions{Write: true, Create: true, ACL: names})
		return func(ctx context.Context) any {
			h, err := w.OpenHandle(ctx, path, options)
			if err != nil {
				return err
			}
			defer h.Close(ctx)
			return use(ctx, h)
		}
	}
	watch := func(path string) func(context.Context) any {
		return func(ctx context.Context) any {
			return collect(w.Watch(p.briefly(), path, chubby.WatchOptions{Recursive: true, From: from}))
		}
	}
	return map[string]func(context.Context) any{
		"Get":          func(ctx context.Context) any { return both(w.Get(ctx, path)) },
		"FastGet":      func(ctx context.Context) any { return both(w.FastGet(ctx, path)) },
		"ListContents": func(ctx context.Context) any { return both(w.ListContents(ctx, path)) },
		"Children": func(ctx context.Context) any {
			return collect(w.Children(ctx, path, chubby.ListOptions{Contents: true}))
		},
		"GetTree": func(ctx context.Context) any {
			tree, err := w.GetTree(ctx, path)
			return both(slices.Collect(tree.All()), err)
		},
		"Leader":         func(ctx context.Context) any { return both(w.Leader(ctx, path)) },
		"Observe":        func(context.Context) any { return collect(w.Observe(p.briefly(), path)) },
		"ObserveLeader":  func(context.Context) any { return collect(w.ObserveLeader(p.briefly(), path)) },
		"Watch":          watch(path),
		"Watch of /":     watch("/"),
		"Set":            func(ctx context.Context) any { return both(w.Set(ctx, path, own)) },
		"Set with guess": func(ctx context.Context) any { return confirmed(w.Set(ctx, path, own, chubby.IfValue(guess))) },
		"CompareAndSwap": func(ctx context.Context) any { return confirmed(w.CompareAndSwap(ctx, path, guess, own)) },
		"Add":            func(ctx context.Context) any { return both(w.Add(ctx, path, 1, 9)) },
		"Sub":            func(ctx context.Context) any { return both(w.Sub(ctx, path, 1, 0)) },
		"Create":         func(ctx context.Context) any { return both(w.Create(ctx, path, own, create)) },
		"Create a directory": func(ctx context.Context) any {
			return both(w.Create(ctx, path, nil, chubby.CreateOptions{Dir: true, ACL: names}))
		},
		"Delete":       func(ctx context.Context) any { return w.Delete(ctx, path) },
		"DeleteTree":   func(ctx context.Context) any { return w.DeleteTree(ctx, path) },
		"SetACL":       func(ctx context.Context) any { return both(w.SetACL(ctx, path, names)) },
		"Txn replaces": txn(chubby.OpDelete(path), chubby.OpCreate(path, own, create)),
		"Txn moves":    txn(chubby.OpDelete(other), chubby.OpCreate(path, own, create)),
		"Txn reads":    txn(chubby.OpSet(other, own), chubby.OpGet(path)),
		"TryLock": func(ctx context.Context) any {
			l, err := w.TryLock(ctx, path)
			if err != nil {
				return err
			}
			return l.Unlock(ctx)
		},
		"Campaign": func(ctx context.Context) any {
			l, err := w.Campaign(ctx, path, pick(p, nil, own))
			if err != nil {
				return err
			}
			defer l.Resign(ctx)
			return both(w.Leader(ctx, path))
		},
		"Handle reads":   withHandle(func(ctx context.Context, h *chubby.Handle) any { return both(h.GetContentsAndStat(ctx)) }),
		"Handle writes":  withHandle(func(ctx context.Context, h *chubby.Handle) any { return both(h.SetContents(ctx, own)) }),
		"Handle relists": withHandle(func(ctx context.Context, h *chubby.Handle) any { return both(h.SetACL(ctx, names)) }),
		"Handle deletes": withHandle(func(ctx context.Context, h *chubby.Handle) any { return h.Delete(ctx) }),
	}
}

// briefly returns the context for a loop that would never end.
func (p *play) briefly() context.Context { return within(p.t, 50*time.Millisecond) }

func both(value any, err error) any { return []any{value, err} }

func collect[T any](loop iter.Seq2[T, error]) (all []any) {
	for value, err := range loop {
		all = append(all, value, err)
	}
	return all
}
