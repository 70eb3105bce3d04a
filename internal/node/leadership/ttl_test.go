package leadership

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Every key with a TTL expires eventually, and never before its TTL has passed in real time.
func TestKeysNeverExpireBeforeTheirTTL(t *testing.T) {
	ended, late := 0, time.Duration(0)
	// Each seed simulates successive Raft leaders with clocks up to 1% off, whose commands are
	// delayed, lost or repeated while keys are created and deleted.
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		m := state.NewMachine(state.New("c", 1))
		real, term, index := time.Duration(0), uint64(1), uint64(0)
		type file struct {
			instance  uint64
			made, ttl time.Duration
		}
		files := map[string]file{}
		apply := func(c *command.Command) *state.State {
			index++
			if _, err := m.Apply(index, term, command.Append(nil, c)); err != nil {
				t.Fatal(err)
			}
			root, _ := m.Publish()
			for path, f := range files {
				if e, ok := root.Get(path); ok && e.Stat.Instance == f.instance {
					continue
				}
				if delete(files, path); c.Kind != command.KindPassTime {
					continue
				}
				ended++
				if real-f.made < f.ttl {
					t.Fatalf("seed %d: %s ended after %v, its TTL is %v", seed, path, real-f.made, f.ttl)
				}
				late = max(late, real-f.made-f.ttl-f.ttl/20)
			}
			return root
		}
		root := apply(&command.Command{Kind: command.KindRaiseLevel, Term: term, Level: 4})
		var leader *cellClock
		var mono func() time.Duration
		var under *command.Command // the current leader's command, not applied yet
		var late *command.Command  // a delayed command of the previous leader
		var sent []*command.Command
		elect := func() {
			rate, start := 0.99+0.02*random.Float64(), real
			mono = func() time.Duration { return time.Hour + time.Duration(float64(real-start)*rate) }
			leader, under = newCellClock(root, mono()), nil
		}
		elect()
		for range 600 {
			before := root
			real += time.Duration(random.ExpFloat64() * float64(time.Second) * float64(1+19*random.IntN(2)))
			path := fmt.Sprint("/", random.IntN(8))
			n := random.IntN(40)
			if random.IntN(4) == 0 && seed%2 == 0 { // half of the seeds get frequent leader changes
				n = 10
			}
			switch {
			case n < 8:
				ttl := time.Duration(1+random.IntN(100)) * time.Second
				root = apply(&command.Command{Kind: command.KindCreateFor, Path: path, TTL: uint64(ttl.Milliseconds())})
				if e, _ := root.Get(path); e.Stat.Instance == root.Revision() && before.Revision() < root.Revision() {
					files[path] = file{e.Stat.Instance, real, ttl}
				}
			case n < 10:
				root = apply(&command.Command{Kind: command.KindDelete, Path: path})
			case n == 10:
				if late != nil { // this command was delayed for a whole term
					root = apply(late)
				}
				if late = under; under != nil && random.IntN(2) == 0 {
					root = apply(under)
				}
				term++
				root = apply(&command.Command{Kind: command.KindBarrier})
				elect()
			case n == 11 && len(sent) > 0:
				root = apply(sent[random.IntN(len(sent))])
			case under != nil:
				if root = apply(under); random.IntN(2) == 0 {
					under = nil
				} else {
					under = followUpCommand(root, under)
				}
			default:
				if under = leader.nextCommand(root, mono()); under != nil {
					under.Term = term
					c := *under
					sent = append(sent, &c)
				}
			}
		}
		// The last leader stays long enough for all remaining keys to expire.
		for end := real + 10*time.Minute; real < end; real += ttlCheckInterval {
			if c := leader.nextCommand(root, mono()); c != nil {
				c.Term = term
				root = apply(c)
			}
		}
		if len(files) > 0 || root.Timed() > 0 {
			t.Fatalf("seed %d: %d files are left for ever", seed, len(files))
		}
	}
	if ended < 1000 {
		t.Errorf("%d files ended", ended)
	}
	t.Logf("%d files ended, the last one %v late", ended, late)
}

// The Raft leader writes few log entries to track TTLs: none if no key has a TTL, and about one a
// minute for a long-lived key.
func TestTTLExpiryWritesFewLogEntries(t *testing.T) {
	inCell(t, 1, func(t *testing.T, _ *bench, n *testNode) {
		must := func(c *command.Command) {
			t.Helper()
			if r, err := n.do(c); err != nil || r.Code != command.OK {
				t.Fatal(r, err)
			}
		}
		entries := func(d time.Duration) uint64 {
			before := n.Raft.LastIndex()
			time.Sleep(d)
			return n.Raft.LastIndex() - before
		}
		must(&command.Command{Kind: command.KindRaiseLevel, Term: n.Raft.CurrentTerm(), Level: 4})
		if wrote := entries(2 * time.Minute); wrote > 0 {
			t.Errorf("%d entries without such files", wrote)
		}
		const lasting = 10 * time.Minute
		must(&command.Command{Kind: command.KindCreateFor, Path: "/lasting", TTL: uint64(lasting.Milliseconds())})
		entries(2 * time.Minute)
		if wrote := entries(3 * time.Minute); wrote < 2 || wrote > 4 {
			t.Errorf("%d entries in three minutes for a file of ten", wrote)
		}
		// Many short-lived keys must still expire on time.
		const files = 3000
		for i := range files {
			must(&command.Command{Kind: command.KindCreateFor, Path: fmt.Sprint("/f/", i), TTL: command.TTLMin})
		}
		time.Sleep(command.TTLMin*time.Millisecond + maxTTLStartDelay + 3*ttlCheckInterval)
		if root := n.root.Load(); root.Timed() != 1 {
			t.Errorf("%d files are left", root.Timed())
		}
		time.Sleep(lasting/2 + lasting/49)
		if _, ok := n.root.Load().Get("/lasting"); ok {
			t.Error("a file of ten minutes is there after more than that")
		}
	})
}
