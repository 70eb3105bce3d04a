//go:build unix

package elections_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// The logger of LoadEnv does not kill a new leader if the reader of its log has exited.
func TestLeaderOutlivesReaderOfItsLog(t *testing.T) {
	if os.Getenv("LEAD_AND_LOG") != "" {
		opts, err := chubby.LoadEnv()
		must(t, err)
		node, err := chubby.Open(opts)
		must(t, err)
		must(t, errOf(node.Campaign(t.Context(), path, nil)))
		must(t, node.Close())
		return
	}
	r, w, err := os.Pipe()
	must(t, err)
	defer w.Close()
	must(t, r.Close())
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.Stderr = []string{"LEAD_AND_LOG=1"}, w
	if out, err := cmd.Output(); err != nil || !strings.Contains(string(out), "PASS") {
		t.Errorf("the program has ended with %v; its output: %s", err, out)
	}
}
