package chubbycmd

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/contrib/witness"
)

// fillMirror runs a cell that needs pieces, and closes it.
func fillMirror(t *testing.T, url string) {
	t.Helper()
	m, err := witness.OpenMirror(url)
	if err != nil {
		t.Fatal(err)
	}
	addr := freeAddr(t) // With Join, the first start does not watch the mirror for seconds.
	node, err := chubby.Open(chubby.Options{Mirror: m, Listen: addr, Join: []string{addr}, Expect: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := node.Close(); err != nil {
			t.Error(err)
		}
	}()
	if _, err := node.Set(t.Context(), "/greeting", []byte("hello from yesterday")); err != nil {
		t.Fatal(err)
	}
	for i := range 8 {
		noise := make([]byte, 100<<10)
		rand.Read(noise)
		if _, err := node.Set(t.Context(), fmt.Sprint("/large/", i), noise); err != nil {
			t.Fatal(err)
		}
	}
}

// The keys of a stopped cell's mirror reach another cell through chubby backup --mirror and chubby import.
// Bad input is an error, and leaves no backup.
func TestBackupOfMirrorCanBeImported(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs a mirror in files")
	}
	useCell(t)
	store := t.TempDir()
	url := "file://" + filepath.Join(store, "orders")
	fillMirror(t, url)
	t.Chdir(t.TempDir())
	runScript(t, []scriptLine{
		{"backup --mirror " + url + " yesterday.chubby", 0, "10 entries"},
		{"import yesterday.chubby", 0, ""},
		{"get /greeting", 0, "hello from yesterday"},
		{"backup --mirror= bad.chubby", 2, "--mirror is empty"},
		{"backup --mirror orders bad.chubby", 2, "mirror"},
		{"backup --mirror " + url + "-typo bad.chubby", 1, "no cell has used it"},
	})
	if err := os.Remove(filepath.Join(store, "orders.partaaaa")); err != nil {
		t.Fatal(err)
	}
	runScript(t, []scriptLine{{"backup --mirror " + url + " bad.chubby", 1, "partaaaa is missing or damaged"}})
	if files, err := os.ReadDir("."); err != nil || len(files) != 1 {
		t.Errorf("got the files %v and %v, want only the good backup", files, err)
	}
}
