package api

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbycmd"
	"github.com/chubbygo/chubby/fence"
)

// The sentinels are different errors, but for the two that the package shares with fence; an Error shows its cause.
func TestContractErrors(t *testing.T) {
	all := []error{
		chubby.ErrNotFound, chubby.ErrExists, chubby.ErrConflict, chubby.ErrBound, chubby.ErrNotNumber, chubby.ErrNotEmpty, chubby.ErrIsDir,
		chubby.ErrNotDir, chubby.ErrBadPath, chubby.ErrTooLarge, chubby.ErrLockHeld, chubby.ErrNotHeld, chubby.ErrLockLost,
		chubby.ErrStaleSequencer, chubby.ErrBadSequencer, chubby.ErrSessionExpired, chubby.ErrNoLeader, chubby.ErrNoQuorum,
		chubby.ErrUncertain, chubby.ErrOverloaded, chubby.ErrPermission, chubby.ErrLagged, chubby.ErrClosed, chubby.ErrRemoved,
		chubby.ErrWrongCell, chubby.ErrInsecureListen, chubby.ErrInUse, chubby.ErrCorrupt, chubby.ErrNoSpace, chubby.ErrBadOptions,
	}
	for i, a := range all {
		for j, b := range all {
			if got := errors.Is(&chubby.Error{Op: "get", Path: "/a", Err: a}, b); got != (i == j) {
				t.Errorf("%v is %v: %v", a, b, got)
			}
		}
	}
	if chubby.ErrStaleSequencer != fence.ErrStale || chubby.ErrBadSequencer != fence.ErrBadSequencer {
		t.Error("the package and fence have different errors for one thing")
	}
}

// A script may keep its own settings in variables that begin with CHUBBY_. A client command refuses
// only a near miss of a setting that it lacks.
func TestContractOwnVariablesStopNoCommand(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	node, err := chubby.Open(chubby.Options{Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	if err := node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	addr := node.Status().Members[0].Addr
	run := func(args ...string) (int, string) {
		var said bytes.Buffer
		return chubbycmd.Main(args, strings.NewReader(""), &said, &said), said.String()
	}

	for _, own := range []string{"BACKUP_DIR", "BIN", "CMD", "JOB", "LOG", "PID", "USERS", "VERSION", "ADDR"} {
		t.Setenv("CHUBBY_"+own, "mine")
	}
	if code, said := run("set", "/a", "1", "--addrs", addr, "--timeout", "1m"); code != 0 || said != "" {
		t.Errorf("with variables of its own: code %d, %q", code, said)
	}
	if code, said := run("config"); code != 2 || !strings.Contains(said, "CHUBBY_ADDR: there is no such setting; is it CHUBBY_ADDRS?") {
		t.Errorf("with CHUBBY_ADDR and no address: code %d, %q", code, said)
	}
}
