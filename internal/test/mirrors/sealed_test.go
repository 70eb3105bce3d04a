package mirrors

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

const sealedDir = "../../../testdata/golden/mirror1-sealed"

var makeSealed = flag.String("make-sealed", "", "write the values of "+sealedDir+" into this `directory`")

// TestMakeSealedMirror writes the values of a mirror just before and just after its copy is replaced.
func TestMakeSealedMirror(t *testing.T) {
	if *makeSealed == "" {
		t.Skip("the README in " + sealedDir + " says how to run this generator")
	}
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		g := startFilled(t, using(link))
		g.setPath("/dir/kept", []byte("in the copy"))
		g.setPath("/dir/deleted", nil)
		g.restartAll(g.Stop)
		g.want("1", time.Minute)
		time.Sleep(8 * time.Second)
		if _, err := g.Node(1).Lock(g.within(time.Minute), "/job", chubby.LockDelay(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if err := g.Node(0).Delete(g.within(time.Minute), "/dir/deleted"); err != nil {
			t.Fatal(err)
		}
		g.setPath("/dir/added", []byte("in the changes"))
		g.set("2")
		time.Sleep(8 * time.Second)

		// A new Raft leader seals the changes at its first save, and then replaces the copy.
		moments := make(chan memmirror.Values, 2)
		link.OnSwap(func(name string, _ int, write func() error) error {
			if name != "copy" {
				return write()
			}
			link.OnSwap(nil)
			moments <- link.Store.Values()
			defer func() { moments <- link.Store.Values() }()
			return write()
		})
		for _, n := range g.Nodes() {
			if s := n.Status(); s.Role != chubby.RoleLeader {
				if err := n.TransferLeadership(g.within(time.Minute), s.ID); err != nil {
					t.Fatal(err)
				}
				break
			}
		}
		time.Sleep(8 * time.Second)
		g.set("3")
		for _, moment := range []string{"before", "after"} {
			dir := filepath.Join(*makeSealed, moment)
			if err := os.MkdirAll(dir, 0o755); err != nil {
				t.Fatal(err)
			}
			for name, value := range <-moments {
				if err := os.WriteFile(filepath.Join(dir, name), []byte(value), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}

// A cell starts with all keys from the values that a crash has left in the middle of the replacement of a
// copy, and its own writes then survive the next crash.
func TestGoldenSealedMirrorOpens(t *testing.T) {
	for moment, newest := range map[string]string{"before": "2", "after": "3"} {
		inBubble(t, moment, func(t *testing.T) {
			values := readSmallMirror(t, filepath.Join(sealedDir, moment))
			if !strings.Contains(values["changes"], `"Sealed":true`) { // The label is not compressed.
				t.Fatal("the changes are not sealed")
			}
			link := newLink()
			link.Store.Restore(values)
			g := startGroup(t, using(link))
			g.want(newest, 25*time.Second)
			g.wantSealedKeys()
			if _, err := g.Node(0).Lock(g.within(50*time.Second), "/job"); err == nil {
				t.Error("the lock has lost its delay")
			}

			g.set("4")
			time.Sleep(8 * time.Second)
			all(g.Stall)
			g.restartAll(g.Crash)
			g.want("4", time.Minute)
			g.wantSealedKeys()
		})
	}
}

// readSmallMirror returns the three values of a small mirror that are stored in dir.
func readSmallMirror(t *testing.T, dir string) memmirror.Values {
	values := memmirror.Values{}
	for _, name := range []string{"head", "copy", "changes"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		values[name] = string(b)
	}
	return values
}

// wantSealedKeys checks the keys that the generator has written below /dir.
func (g group) wantSealedKeys() {
	g.t.Helper()
	for path, want := range map[string]string{"/dir/kept": "in the copy", "/dir/added": "in the changes"} {
		if e, err := g.Node(0).Get(g.within(time.Minute), path); string(e.Data) != want {
			g.t.Errorf("%s: got %q and %v, want %q", path, e.Data, err, want)
		}
	}
	if _, err := g.Node(0).Get(g.within(time.Minute), "/dir/deleted"); !errors.Is(err, chubby.ErrNotFound) {
		g.t.Errorf("/dir/deleted: got %v, want ErrNotFound", err)
	}
}
