package storage

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Copy duplicates a stopped node's data directory, but refuses to copy a running node or to
// overwrite an existing directory.
func TestCopyClonesOnlyAStoppedNode(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "node")
	to := dir + ".copy"
	c := Config{Dir: dir, ID: "n1", Cell: "c"}
	s, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}
	if err := Copy(dir, to); !errors.Is(err, fault.ErrInUse) {
		t.Errorf("copy of a node that runs: %v", err)
	}
	if _, err := os.Stat(to); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("something is left: %v", err)
	}
	incarnation := s.Identity().Incarnation
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Copy(dir, to); err != nil {
		t.Fatal(err)
	}
	files, err := os.ReadDir(dir)
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		a, _ := os.ReadFile(filepath.Join(dir, f.Name()))
		if b, err := os.ReadFile(filepath.Join(to, f.Name())); err != nil || !bytes.Equal(a, b) {
			t.Errorf("%s: %v", f.Name(), err)
		}
	}
	if err := Copy(dir, to); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a copy over another one: %v", err)
	}
	for _, d := range []string{dir, to} {
		c.Dir = d
		s, err := Open(c)
		if err != nil {
			t.Fatal(err)
		}
		if got := s.Identity().Incarnation; got != incarnation {
			t.Errorf("%s has another incarnation", d)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if err := Copy(filepath.Join(dir, "none"), to+"2"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a copy of nothing: %v", err)
	}
}
