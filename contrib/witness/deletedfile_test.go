package witness

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A register whose file was deleted advises a restart, after which the register opens again.
func TestDeletedFileAdvisesRestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "register")
	r, err := openFile(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if _, _, err := r.Load(t.Context()); err == nil || !strings.Contains(err.Error(), "restart the node") {
		t.Errorf("got %v, want the advice to restart", err)
	}
	if _, err := openFile(t.Context(), path); err != nil {
		t.Error(err)
	}
}
