package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/test/iotrace"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// refusedCall is a system call that the file system of a data directory refuses.
type refusedCall struct {
	matches func(*iotrace.Call) bool
	errno   syscall.Errno
	isNew   bool   // the directory is empty; otherwise it has a snapshot
	want    string // a part of Open's error; "" if Open succeeds
}

// Open syncs snap.db, which may be a fresh copy, but needs no right to write to it.
func TestOpenSyncsCopiedSnapshot(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	isSync := func(c *iotrace.Call) bool { return c.Op == iotrace.Sync && filepath.Base(c.Path) == snapFileName }
	isSyncOrWrite := func(c *iotrace.Call) bool { return isSync(c) || c.Writable && filepath.Base(c.Path) == snapFileName }
	openWithRefusedCalls(t, []refusedCall{
		{matches: isSync, errno: syscall.EIO, want: snapFileName},
		{matches: isSync, errno: syscall.ENOSPC, want: snapFileName},
		{matches: isSync, errno: syscall.EINVAL},
		{matches: isSyncOrWrite, errno: syscall.EROFS},
		{matches: isSyncOrWrite, errno: syscall.EACCES},
	})
}

// Open says what to do if the system cannot map or lock a file, and reports neither damage nor a
// missing file.
func TestOpenExplainsRefusedMapOrLock(t *testing.T) {
	t.Parallel()
	isMap := func(c *iotrace.Call) bool { return c.Name == "mmap" }
	isLock := func(c *iotrace.Call) bool { return c.Name == "flock" }
	openWithRefusedCalls(t, []refusedCall{
		{matches: isMap, errno: syscall.EINVAL, isNew: true, want: "local disk"},
		{matches: isMap, errno: syscall.ENODEV, want: "local disk"},
		{matches: isMap, errno: syscall.ENOMEM, want: "ulimit -v"},
		{matches: isLock, errno: syscall.ENOLCK, isNew: true, want: "local disk"},
		{matches: isLock, errno: syscall.ENOSYS, want: "local disk"},
	})
}

// openWithRefusedCalls repeats the test in a traced child process, which opens one directory for
// each case. Each case must meet its call.
func openWithRefusedCalls(t *testing.T, cases []refusedCall) {
	config := func(root string, i int) Config {
		return Config{Dir: filepath.Join(root, fmt.Sprint(i)), ID: "n1", Cell: "c"}
	}
	const variable = "CHUBBYTEST_REFUSED_CALLS"
	if root := os.Getenv(variable); root != "" { // this is the traced child process
		for i, c := range cases {
			if _, err := Open(config(root, i)); !c.expects(err) {
				fmt.Printf("case %d, %q: Open returns %v, want %q\n", i, c.errno, err, c.want)
			}
		}
		os.Exit(0)
	}

	root, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	byDir, unmet := map[string]refusedCall{}, map[string]bool{}
	for i, c := range cases {
		byDir[fmt.Sprint(i)], unmet[fmt.Sprint(i)] = c, true
		if !c.isNew {
			p := place{Config: config(root, i)}
			s := p.founded(t)
			snapshot(t, s, 10, 1, blob(1, 100))
			closeStore(t, s)
		}
	}
	got, err := iotrace.Run(t.Context(), iotrace.Config{
		Args:  []string{os.Args[0], "-test.run=^" + t.Name() + "$"},
		Env:   append(os.Environ(), variable+"="+root),
		Dir:   root,
		Looks: true,
		Fault: func(_ int, call *iotrace.Call) syscall.Errno {
			dir := filepath.Dir(call.Path)
			if c, ok := byDir[dir]; ok && c.matches(call) {
				delete(unmet, dir)
				return c.errno
			}
			return 0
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
	if got.Exit != 0 || wrong.Len() > 0 || len(unmet) > 0 {
		t.Errorf("the process exited with %d, and never made the calls of the cases %v:\n%s", got.Exit, unmet, &wrong)
	}
}

// expects reports whether err is the right result of Open.
func (c refusedCall) expects(err error) bool {
	if c.want == "" {
		return err == nil
	}
	return errors.Is(err, c.errno) && strings.Contains(err.Error(), c.want) &&
		!errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fault.ErrCorrupt)
}
