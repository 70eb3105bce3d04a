package mirrors

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

const (
	piecesDir = "../../../testdata/golden/mirror1-pieces"
	leasedDir = "../../../testdata/golden/mirror1-leased"
)

var makeLeased = flag.String("make-leased", "", "write the values of "+leasedDir+" into this `directory`")

// goldenValue is what a key has after that round. It cannot be compressed.
func goldenValue(key int, round byte) []byte {
	b := make([]byte, tinyKey)
	_, _ = rand.NewChaCha8([32]byte{byte(key), round}).Read(b) // It never fails.
	return b
}

func withGoldenSecret(o *chubby.Options) {
	o.Secret = []byte("the secret of the golden mirror with pieces")
}

// TestMakeLeasedMirror writes the values of a cell without Join, while it runs and after it has closed.
// The cell has keys in large pieces, in drafts and beside the list.
func TestMakeLeasedMirror(t *testing.T) {
	if *makeLeased == "" {
		t.Skip("the README in " + leasedDir + " says how to run this generator")
	}
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 3, withTinyPieces, withGoldenSecret)
		g.wantOneCell(time.Minute)
		deleteKey := func(key int) {
			if err := g.Node(0).Delete(t.Context(), fmt.Sprint("/tenant/", key)); err != nil {
				t.Fatal(err)
			}
		}
		for round, keys := range []int{30, 3, 2} {
			for key := range keys {
				g.setPath(fmt.Sprint("/tenant/", key), goldenValue(key, byte(round)))
			}
			deleteKey(29 - round)
			time.Sleep(8 * time.Second)
		}
		deleteKey(26)
		for _, value := range []string{"in a draft", "beside the list"} {
			g.set(value)
			time.Sleep(8 * time.Second)
		}
		writeMirror(t, filepath.Join(*makeLeased, "crashed"), g.store.Values())
		g.eachRunning(g.Stop)
		writeMirror(t, filepath.Join(*makeLeased, "closed"), g.store.Values())
	})
}

// A cell starts from the stored pieces of format 1, with the newest value of each key, and without the deleted keys.
func TestGoldenPiecesOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		link.Store.Restore(readPieces(t, piecesDir))
		startReplicas(t, 1, using(link), withGoldenSecret).wantGoldenTenants(time.Minute)
	})
}

// A replica without Join takes a stored lease over only when it has run out or was closed, and then has all keys.
func TestGoldenLeasedMirrorOpens(t *testing.T) {
	// Three voters work for 45 s without the store, and their sessions then last for another lease.
	for moment, wait := range map[string]time.Duration{"crashed": time.Minute, "closed": 0} {
		inBubble(t, moment, func(t *testing.T) {
			store, began := new(memmirror.Store), time.Now()
			store.Restore(readPieces(t, filepath.Join(leasedDir, moment)))
			startWithoutJoin(t, store, 1, withGoldenSecret).wantGoldenTenants(wait + 10*time.Second)
			if got := time.Since(began); got < wait {
				t.Errorf("the cell has started after %v, want at least %v", got, wait)
			}
		})
	}
}

// wantGoldenTenants checks the keys that the generator has written. The cell must respond within the limit.
func (g group) wantGoldenTenants(limit time.Duration) {
	g.t.Helper()
	g.want("beside the list", limit)
	for key := range 26 {
		round := map[int]byte{0: 2, 1: 2, 2: 1}[key]
		if e, err := g.Node(0).Get(g.t.Context(), fmt.Sprint("/tenant/", key)); !bytes.Equal(e.Data, goldenValue(key, round)) {
			g.t.Errorf("key %d is not that of round %d: %v", key, round, err)
		}
	}
	if got := g.Node(0).Status().Entries; got != 28 {
		g.t.Errorf("got %d keys, want /k, /tenant and its 26 files", got)
	}
}

// readPieces returns the values of a mirror with pieces that are stored in dir, and checks that its copy
// alone is a whole state.
func readPieces(t *testing.T, dir string) memmirror.Values {
	values := memmirror.Values{}
	files, _ := filepath.Glob(filepath.Join(dir, "[a-z]*")) // The pattern is valid.
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		values[filepath.Base(file)] = string(b)
	}
	if err := checkLoads(values, "head", "changes"); err != nil {
		t.Errorf("the copy alone is not whole: %v", err)
	}
	return values
}

func writeMirror(t *testing.T, dir string, values memmirror.Values) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, value := range values {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(value), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
