package stored

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// The times in the golden cell. The holders of its sessions are gone, so the tests can see them pass.
const (
	lockDelay = 30 * time.Second
	lease     = time.Minute
	ttl       = 3 * time.Minute
)

// pair is the nodes a and b, with a witness and an in-memory network.
type pair struct {
	t        *testing.T
	dirs     map[string]string // by ID
	net      *memnet.Net
	register register
}

func newPair(t *testing.T) *pair {
	return &pair{t: t, dirs: map[string]string{"a": t.TempDir(), "b": t.TempDir()}, net: memnet.New()}
}

func (p *pair) options(id string) chubby.Options {
	return chubby.Options{
		ID: id, Cell: "golden", Dir: p.dirs[id], Listen: id + ":1", Peers: map[string]string{"a": "a:1", "b": "b:1"},
		Network: p.net.Host(id), Insecure: true, Witness: &p.register, Hooks: &hook.Hooks{Boot: "golden"},
	}
}

func (p *pair) open(id string) *chubby.Node { return openNode(p.t, p.options(id)) }

// dial returns a remote client of a. Its principal is "client".
func (p *pair) dial(name string) *chubby.Client {
	p.t.Helper()
	c, err := chubby.Dial(within(p.t, time.Minute), chubby.DialOptions{
		Cell: "golden", Addrs: []string{"a:1"}, Name: name, SessionLease: lease, Network: p.net.Host(name), Insecure: true,
	})
	must(p.t, err)
	p.t.Cleanup(func() { c.Close() })
	return c
}

func openNode(t *testing.T, o chubby.Options) *chubby.Node {
	t.Helper()
	n, err := chubby.Open(o)
	must(t, err)
	t.Cleanup(func() { n.Close() })
	return n
}

// register is a witness in memory.
type register struct {
	mu      sync.Mutex
	value   []byte
	version string
	writes  int
}

func (r *register) Load(context.Context) ([]byte, string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.value), r.version, nil
}

func (r *register) Swap(_ context.Context, version string, value []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if version != r.version {
		return errors.New("somebody else has written")
	}
	r.writes++
	r.value, r.version = slices.Clone(value), strconv.Itoa(r.writes)
	return nil
}

// describeKeys returns a line for each key at and below path, with its contents, numbers and lists.
func describeKeys(t *testing.T, n *chubby.Node, path string) string {
	t.Helper()
	ctx := within(t, time.Minute)
	s, err := n.Stat(ctx, path)
	must(t, err)
	var e chubby.Entry
	if !s.Dir {
		e, err = n.Get(ctx, path)
		must(t, err)
	}
	acl, err := n.ACLInfo(ctx, path)
	must(t, err)
	text := fmt.Sprintf("key %s %q instance=%d generation=%d lock=%d acl=%d revision=%d checksum=%x dir=%t ephemeral=%t session=%d ttl=%v lists=%s,%s,%s enforced=%t\n",
		path, e.Data, s.Instance, s.Generation, s.LockGeneration, s.ACLGeneration, s.Revision, s.Checksum, s.Dir, s.Ephemeral, s.Session, s.TTL,
		acl.Names.Read, acl.Names.Write, acl.Names.ChangeACL, acl.Enforced)
	if s.Children > 0 {
		for _, child := range collect(t, n.Children(ctx, path, chubby.ListOptions{})) {
			text += describeKeys(t, n, child.Path)
		}
	}
	return text
}

// describeCell returns a line for each key, lock, lock-delay, leader and session.
func describeCell(t *testing.T, n *chubby.Node) string {
	t.Helper()
	ctx := within(t, time.Minute)
	var b strings.Builder
	b.WriteString(describeKeys(t, n, "/"))
	for _, l := range collect(t, n.Locks(ctx, "/")) {
		fmt.Fprintf(&b, "lock %s %v epoch=%d generation=%d waiters=%d", l.Path, l.Mode, l.Epoch, l.Generation, l.Waiters)
		for _, h := range l.Holders {
			fmt.Fprintf(&b, " holder=%d,%s,%d", h.Session, h.Name, h.Since)
		}
		b.WriteString("\n")
	}
	for _, d := range collect(t, n.DelayedLocks(ctx, "/")) {
		fmt.Fprintf(&b, "delay %s %v\n", d.Path, d.Delay)
	}
	for _, dir := range parts {
		l, err := n.Leader(ctx, dir+"/election")
		must(t, err)
		fmt.Fprintf(&b, "leader %s %q session=%d revision=%d token=%v\n", l.Path, l.Value, l.Session, l.Revision, l.Sequencer)
	}
	for _, s := range collect(t, n.Sessions(ctx)) {
		fmt.Fprintf(&b, "session %d %s principal=%s lease=%v locks=%d waits=%d keys=%d\n", s.ID, s.Name, s.Principal, s.Lease, s.Locks, s.Waits, s.Keys)
	}
	return b.String()
}

// parts are two directories with the same kinds of state. The first is in the newest snapshot, and
// the second is only in the log.
var parts = [...]string{"/snapshot", "/log"}

func collect[T any](t *testing.T, items iter.Seq2[T, error]) (list []T) {
	t.Helper()
	for item, err := range items {
		must(t, err)
		list = append(list, item)
	}
	return list
}

// await waits until done reports true.
func await(t *testing.T, what string, limit time.Duration, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !done(); time.Sleep(250 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v for %s", limit, what)
		}
	}
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
