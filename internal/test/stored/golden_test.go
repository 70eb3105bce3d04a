package stored

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/storage/backup"
	"github.com/chubbygo/chubby/internal/test/inspect"
)

// golden names the files that one release wrote.
type golden string

const level5, level6 golden = "level5", "level6"

// withEachSet runs f in a bubble for the files of each release.
func withEachSet(t *testing.T, f func(*testing.T, golden)) {
	for _, g := range []golden{level5, level6} {
		t.Run(string(g), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { f(t, g) }) })
	}
}

func (g golden) path(name string) string {
	return filepath.Join("../../../testdata/golden", string(g), name)
}

func (g golden) read(t *testing.T, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(g.path(name))
	must(t, err)
	return b
}

// unpackPair returns the golden pair with its register, and with these directories.
func (g golden) unpackPair(t *testing.T, ids ...string) *pair {
	p := newPair(t)
	must(t, p.register.Swap(t.Context(), "", g.read(t, "register")))
	for _, id := range ids {
		Unpack(t, g.path(id), p.dirs[id])
	}
	return p
}

// The node that crashed opens with every key, lock, list and session, and leads by the witness's vote.
// The node that was closed catches up, and has all of that too.
func TestGoldenDirectoriesOpenWhole(t *testing.T) {
	for _, pages := range []int{4 << 10, 16 << 10} {
		t.Run(fmt.Sprint("pages=", pages), func(t *testing.T) {
			withEachSet(t, func(t *testing.T, g golden) {
				p := g.unpackPair(t, "a", "b")
				for _, dir := range p.dirs {
					files, err := filepath.Glob(filepath.Join(dir, "*.db*"))
					if err != nil || len(files) != 3 {
						t.Fatalf("got %q and %v, want the log and two snapshots", files, err)
					}
					for _, file := range files {
						if pages != 4<<10 { // The files were written with 4 KiB.
							Repage(t, file, pages)
						}
					}
				}
				moved, all := CountEntries(t, filepath.Join(p.dirs["a"], "log.db")), CountEntries(t, filepath.Join(p.dirs["b"], "log.db"))
				if moved+20 > all {
					t.Fatalf("a's log.db has %d of over %d entries, want at least 20 only in the journal", moved, all)
				}

				want := atLevel6(string(g.read(t, "a.txt")))
				check := func(n *chubby.Node) {
					t.Helper()
					must(t, n.WaitReady(within(t, time.Minute)))
					compareLines(t, describeCell(t, n), want)
					checkTokens(t, n, nil)
					must(t, n.Check(within(t, time.Minute)))
				}
				a := p.open("a")
				check(a)
				checkLists(t, p.dial("stranger"))

				b := p.open("b")
				awaitLevel(t, a)
				await(t, "the register to name both nodes", lockDelay/2, func() bool { return len(a.Status().Witness.Holders) == 2 })
				check(a)
				check(b)
				checkHandles(t, b) // last, because it opens a session
			})
		})
	}
}

// The stored leases, lock-delays and TTLs run out, and none of them early.
func TestGoldenTimesRunOut(t *testing.T) {
	withEachSet(t, func(t *testing.T, g golden) {
		n, began := g.unpackPair(t, "a").open("a"), time.Now()
		ctx := within(t, time.Hour)
		isMissing := func(path string) bool {
			_, err := n.Get(ctx, path)
			return errors.Is(err, chubby.ErrNotFound)
		}
		isFree := func(path string) bool {
			l, err := n.LockInfo(ctx, path)
			return err == nil && len(l.Holders) == 0 && !l.Delayed
		}
		for _, c := range []struct {
			hasEnded func(string) bool
			paths    []string
			after    time.Duration
		}{
			{isFree, []string{"/log/lost"}, lockDelay},
			{isMissing, []string{"/snapshot/ephemeral", "/log/ephemeral"}, lease},
			{isFree, []string{"/snapshot/lock", "/log/lock"}, lease + lockDelay},
			{isMissing, []string{"/snapshot/ttl", "/log/ttl"}, ttl - 10*time.Second}, // The cell was that old at most.
		} {
			time.Sleep(time.Until(began.Add(c.after - time.Second)))
			if slices.ContainsFunc(c.paths, c.hasEnded) {
				t.Errorf("one of %q has ended before %v", c.paths, c.after)
			}
			for _, path := range c.paths {
				await(t, "the end of "+path, 25*time.Second, func() bool { return c.hasEnded(path) })
			}
		}
	})
}

// The stored marks of level 6 still tell a leader's value from data, and a default value from a chosen one.
func TestGoldenCampaignsReplaceOnlyValuesOfLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ctx := level6.unpackPair(t, "a").open("a"), within(t, time.Minute)
		for _, dir := range parts {
			await(t, "the waiter's grant", lease, func() bool {
				l, err := n.LockInfo(ctx, dir+"/default")
				return err == nil && len(l.Holders) == 1 && l.Waiters == 0
			})
			_, err := n.Campaign(ctx, dir+"/published", nil)
			must(t, err)
			for path, want := range map[string]string{dir + "/default": "data", dir + "/published": ""} {
				if e, err := n.Get(ctx, path); err != nil || string(e.Data) != want {
					t.Errorf("%s: got %q and %v, want %q", path, e.Data, err, want)
				}
			}
		}
	})
}

// The register keeps the node that lacks a write from leading, and from being recovered by mistake.
// With consent, the recovered node has all its permanent keys.
func TestGoldenRegisterStopsStaleNode(t *testing.T) {
	withEachSet(t, func(t *testing.T, g golden) {
		p := g.unpackPair(t, "b")
		b := p.open("b")
		if err := b.WaitReady(within(t, 20*time.Second)); err == nil {
			t.Fatal("b leads, although the register names only a")
		}
		if got := b.Status().Witness.Holders; !slices.Equal(got, []string{"a"}) {
			t.Errorf("got the holders %q, want a", got)
		}
		must(t, b.Close())

		o := chubby.RecoverOptions{Witness: &p.register}
		if err := chubby.RecoverWith(p.dirs["b"], o); !errors.Is(err, chubby.ErrConflict) {
			t.Fatalf("recovering b without LoseWrites: got %v, want ErrConflict", err)
		}
		o.LoseWrites = true
		must(t, chubby.RecoverWith(p.dirs["b"], o))
		g.checkNewEpoch(t, p.open("b"), "b.txt")
	})
}

// The backup reads without loss, and restores every permanent key with its TTL and its lists.
func TestGoldenBackupRestoresWhole(t *testing.T) {
	withEachSet(t, func(t *testing.T, g golden) {
		// A restore drops the sessions, locks and ephemeral keys, so only the bytes show that they were read.
		snapshot, err := io.ReadAll(backup.NewReader(bytes.NewReader(g.read(t, "backup"))))
		must(t, err)
		root, err := state.Read(bytes.NewReader(snapshot))
		must(t, err)
		var again bytes.Buffer
		_, err = root.WriteTo(&again)
		must(t, err)
		if !bytes.Equal(again.Bytes(), snapshot) {
			t.Errorf("the state was %x, and is written again as %x", snapshot, again.Bytes())
		}
		described := "\n" + string(g.read(t, "a.txt"))
		count := func(kind string) int { return strings.Count(described, "\n"+kind+" ") }
		if n := root.Counts(); n.Entries+1 != count("key") || n.Locks != count("lock") || n.Sessions != count("session") {
			t.Errorf("got %+v, want what a.txt lists", n)
		}

		p := newPair(t)
		o := p.options("a")
		o.Peers, o.Witness = nil, nil
		must(t, chubby.Restore(bytes.NewReader(g.read(t, "backup")), o))
		g.checkNewEpoch(t, openNode(t, o), "a.txt")
		checkLists(t, p.dial("stranger"))
	})
}

// checkNewEpoch checks that a restored or recovered cell has the permanent keys that the golden file
// lists, and nothing else.
func (g golden) checkNewEpoch(t *testing.T, n *chubby.Node, file string) {
	t.Helper()
	var want strings.Builder
	for line := range strings.Lines(string(g.read(t, file))) {
		if strings.HasPrefix(line, "key ") && !strings.Contains(line, "ephemeral=true") {
			want.WriteString(line)
		}
	}
	awaitLevel(t, n)
	// These directories have lost an ephemeral key, so they have a new revision.
	revision := regexp.MustCompile(`(?m)^(key /(?:snapshot|log) .*) revision=\d+`)
	compareLines(t, revision.ReplaceAllString(describeKeys(t, n, "/"), "$1"), revision.ReplaceAllString(atLevel6(want.String()), "$1"))
	checkTokens(t, n, chubby.ErrStaleSequencer)
	if s := n.Status(); s.Locks+s.Waiters > 0 {
		t.Errorf("got %d locks and %d waiters, want none", s.Locks, s.Waiters)
	}
	must(t, n.Check(within(t, time.Minute)))
}

// awaitLevel waits until the cell has the feature level of this release.
func awaitLevel(t *testing.T, n *chubby.Node) {
	t.Helper()
	must(t, n.WaitReady(within(t, time.Minute)))
	await(t, "the level to rise", lockDelay/2, func() bool { return inspect.Part[*member.Node](n).Root().Level() == level.Release })
}

// atLevel6 returns the description of the same cell from feature level 6 on. In /acl, the list of those
// who may change the names then also says who may write.
func atLevel6(description string) string {
	return regexp.MustCompile(`(?m)^(key /acl\b.* lists=\w+),\w+,(\w+)`).ReplaceAllString(description, "$1,$2,$2")
}

// checkTokens checks the stored fencing tokens of the released locks, and of the locks that were held.
func checkTokens(t *testing.T, n *chubby.Node, wantOfHeld error) {
	t.Helper()
	ctx := within(t, time.Minute)
	for _, dir := range parts {
		for name, want := range map[string]error{"held": wantOfHeld, "stale": chubby.ErrStaleSequencer} {
			e, err := n.Get(ctx, dir+"/tokens/"+name)
			must(t, err)
			token, err := fence.Parse(string(e.Data))
			must(t, err)
			if err := n.CheckSequencer(ctx, token); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", e.Path, err, want)
			}
		}
	}
}

// checkHandles checks that the stored texts of handles still open their keys, which needs the cell's signing key.
func checkHandles(t *testing.T, n *chubby.Node) {
	t.Helper()
	ctx := within(t, time.Minute)
	for _, dir := range parts {
		text, err := n.Get(ctx, dir+"/handle")
		must(t, err)
		h, err := n.ParseHandle(ctx, string(text.Data))
		must(t, err)
		if e, err := h.GetContentsAndStat(ctx); err != nil || e.Path != dir+"/config" {
			t.Errorf("the handle in %s gives %+v and %v", dir, e, err)
		}
		must(t, h.Close(ctx))
	}
}

// checkLists checks that the access control lists are enforced against a remote client.
func checkLists(t *testing.T, c *chubby.Client) {
	t.Helper()
	for _, dir := range parts {
		for path, want := range map[string]error{dir + "/config": nil, dir + "/secret": chubby.ErrPermission} {
			if _, err := c.Get(within(t, time.Minute), path); !errors.Is(err, want) {
				t.Errorf("a remote client reads %s: got %v, want %v", path, err, want)
			}
		}
	}
}

func compareLines(t *testing.T, got, want string) {
	t.Helper()
	gotLines, wantLines := slices.Collect(strings.Lines(got)), slices.Collect(strings.Lines(want))
	for _, line := range gotLines {
		if !slices.Contains(wantLines, line) {
			t.Errorf("unexpected: %s", line)
		}
	}
	for _, line := range wantLines {
		if !slices.Contains(gotLines, line) {
			t.Errorf("missing: %s", line)
		}
	}
}
