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

const piecesDir = "../../../testdata/golden/mirror1-pieces"

var writePieces = flag.Bool("write-pieces", false, "write "+piecesDir+"; never do that to a released format")

// goldenValue is what a key has after that round. It cannot be compressed.
func goldenValue(key int, round byte) []byte {
	b := make([]byte, tinyKey)
	_, _ = rand.NewChaCha8([32]byte{byte(key), round}).Read(b) // It never fails.
	return b
}

func withGoldenSecret(o *chubby.Options) {
	o.Secret = []byte("the secret of the golden mirror with pieces")
}

// makePieces writes the values of a cell that has crashed with keys in large pieces, in drafts and beside the list.
func makePieces(t *testing.T) {
	link := newLink()
	g := startReplicas(t, 1, using(link), withTinyPieces, withGoldenSecret)
	for round, keys := range []int{30, 3, 2} {
		for key := range keys {
			g.setPath(fmt.Sprint("/tenant/", key), goldenValue(key, byte(round)))
		}
		if err := g.Node(0).Delete(t.Context(), fmt.Sprint("/tenant/", 29-round)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(8 * time.Second)
	}
	if err := g.Node(0).Delete(t.Context(), "/tenant/26"); err != nil {
		t.Fatal(err)
	}
	g.set("in a draft")
	time.Sleep(8 * time.Second)
	g.set("beside the list")
	time.Sleep(8 * time.Second)
	for name, value := range link.Store.Values() {
		if err := os.WriteFile(filepath.Join(piecesDir, name), []byte(value), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// A cell starts from the stored pieces of format 1, with the newest value of each key, and without the deleted keys.
func TestGoldenPiecesOpen(t *testing.T) {
	if *writePieces {
		synctest.Test(t, makePieces)
	}
	values := memmirror.Values{}
	files, _ := filepath.Glob(filepath.Join(piecesDir, "[a-z]*")) // The pattern is valid.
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
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		link.Store.Restore(values)
		g := startReplicas(t, 1, using(link), withGoldenSecret)
		g.want("beside the list", time.Minute)
		for key := range 26 {
			round := map[int]byte{0: 2, 1: 2, 2: 1}[key]
			if e, err := g.Node(0).Get(t.Context(), fmt.Sprint("/tenant/", key)); !bytes.Equal(e.Data, goldenValue(key, round)) {
				t.Errorf("key %d is not that of round %d: %v", key, round, err)
			}
		}
		if got := g.Node(0).Status().Entries; got != 28 {
			t.Errorf("got %d keys, want /k, /tenant and its 26 files", got)
		}
	})
}
