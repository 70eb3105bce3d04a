package witness

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// A value whose file was deleted is missing, as in the other stores, and its old version never returns.
func TestDeletedFileCountsAsMissing(t *testing.T) {
	dir := t.TempDir()
	m, path := mustOpenMirror(t, fileURL(dir, "orders")), filepath.Join(dir, "orders.partaaaa")
	if err := m.Swap(t.Context(), "partaaaa", "", []byte("old")); err != nil {
		t.Fatal(err)
	}
	_, old, err := m.Load(t.Context(), "partaaaa")
	if err := errors.Join(err, os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	if value, version, err := m.Load(t.Context(), "partaaaa"); value != nil || version != "" || err != nil {
		t.Errorf("Load returns %q, the version %q and %v, want nothing", value, version, err)
	}
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Load has created the file: %v", err)
	}
	if err := m.Swap(t.Context(), "partaaaa", "", []byte("new")); err != nil {
		t.Fatal(err)
	}
	late := m.Swap(t.Context(), "partaaaa", old, []byte("late"))
	if value, _, err := m.Load(t.Context(), "partaaaa"); late == nil || string(value) != "new" {
		t.Errorf("a write of the deleted version returns %v, and leaves %q (%v)", late, value, err)
	}
}
