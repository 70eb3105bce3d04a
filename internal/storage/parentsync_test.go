package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby/internal/test/iotrace"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Open tolerates a parent directory that cannot be synced, but neither an I/O error nor a failed sync
// of the data directory or its files.
func TestOpenToleratesOnlyParentsThatCannotBeSynced(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	// Each case has a directory, named by its index, in which the store is at parent/data.
	cases := []struct {
		path   string // the syncs of this path fail
		errno  syscall.Errno
		exists bool // the data directory exists before Open
		opens  bool
	}{
		{".", syscall.EROFS, true, true},
		{"parent", syscall.ENOTSUP, true, true},
		{"parent", syscall.ENOTSUP, false, true},
		{"parent", syscall.EINVAL, true, true},
		{".", syscall.EIO, true, false},
		{"parent", syscall.EIO, false, false},
		{"parent/data", syscall.EROFS, true, false},
		{"parent/data", syscall.ENOTSUP, false, false},
		{"parent/data/" + LogFileName, syscall.EROFS, true, false},
	}
	const variable = "CHUBBYTEST_PARENT_SYNCS"
	if root := os.Getenv(variable); root != "" { // this is the traced child process
		for i, c := range cases {
			_, err := Open(Config{Dir: filepath.Join(root, fmt.Sprint(i), "parent", "data"), ID: "n1", Cell: "c"})
			if c.opens && err != nil || !c.opens && !errors.Is(err, c.errno) {
				fmt.Printf("%+v: Open returns %v\n", c, err)
			}
		}
		os.Exit(0)
	}

	root, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	faults, unused := map[string]syscall.Errno{}, map[string]bool{}
	for i, c := range cases {
		if c.exists {
			p := place{Config: Config{Dir: filepath.Join(root, fmt.Sprint(i), "parent", "data"), ID: "n1", Cell: "c"}}
			closeStore(t, p.open(t))
		}
		path := filepath.Join(fmt.Sprint(i), c.path)
		faults[path], unused[path] = c.errno, true
	}
	got, err := iotrace.Run(t.Context(), iotrace.Config{
		Args: []string{os.Args[0], "-test.run=^" + t.Name() + "$"},
		Env:  append(os.Environ(), variable+"="+root),
		Dir:  root,
		Fault: func(_ int, c *iotrace.Call) syscall.Errno {
			if c.Op != iotrace.Sync {
				return 0
			}
			delete(unused, c.Path)
			return faults[c.Path]
		},
	})
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip("calls cannot be recorded here: ", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	var wrong strings.Builder
	for _, c := range got.Calls {
		if c.Op == iotrace.Mark {
			wrong.Write(c.Data)
		}
	}
	if got.Exit != 0 || wrong.Len() > 0 || len(unused) > 0 {
		t.Errorf("the process exited with %d, and never synced %v:\n%s", got.Exit, unused, &wrong)
	}
}
