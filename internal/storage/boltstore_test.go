package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// Creating the data directory fails with an error, instead of looping forever, if the path cannot
// exist (as under /proc) or is a dangling symbolic link.
func TestImpossibleDataDirectoryFails(t *testing.T) {
	impossible := "/proc/chubby/a"
	switch runtime.GOOS {
	case "linux":
	case "windows":
		impossible = `\\?\Volume{00000000-0000-0000-0000-000000000000}\chubby` // a volume that does not exist
	default:
		impossible = filepath.Join(t.TempDir(), strings.Repeat("x", 300), "a")
	}
	if err := makeDir(impossible); err == nil {
		t.Errorf("%s was made", impossible)
	}

	link := filepath.Join(t.TempDir(), "data")
	if err := os.Symlink(filepath.Join(t.TempDir(), "volume"), link); err != nil {
		t.Skip(err) // creating a symbolic link needs a privilege on Windows
	}
	for _, dir := range []string{link, filepath.Join(link, "chubby")} {
		if err := makeDir(dir); !errors.Is(err, fs.ErrExist) || !strings.Contains(err.Error(), "symbolic link") {
			t.Errorf("%s: %v, want a word about the link", dir, err)
		}
	}
}
