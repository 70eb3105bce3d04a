package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// The example exits with the error of RunMember when its node stops, instead of running servers that
// no client can find.
func TestExampleExitsWhenMembershipEnds(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a program")
	}
	source, err := os.ReadFile("main.go")
	if err != nil {
		t.Fatal(err)
	}
	// The node stops after the client's first call.
	const lastLine = `fmt.Println(server.Addr, "is", answer.Status)`
	if !strings.Contains(string(source), lastLine) {
		t.Fatalf("main.go lacks the line %s", lastLine)
	}
	changed := strings.Replace(string(source), lastLine, lastLine+"; node.Close(); members.Wait(); return", 1)
	program := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(program, []byte(changed), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "go", "run", program).CombinedOutput()
	for _, want := range []string{"is SERVING", "run member", chubby.ErrClosed.Error(), "exit status 1"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("got %v and this output, want %q in it:\n%s", err, want, out)
		}
	}
}
