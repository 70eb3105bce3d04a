package chubby_test

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbycmd"
)

// A script may keep its own settings in variables that begin with CHUBBY_. A client command refuses
// only a near miss of a setting that it lacks.
func TestContractOwnVariablesStopNoCommand(t *testing.T) {
	for _, line := range os.Environ() {
		if name, _, _ := strings.Cut(line, "="); strings.HasPrefix(name, "CHUBBY_") {
			t.Setenv(name, "")
		}
	}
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
