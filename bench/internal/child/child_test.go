//go:build unix

package child

import (
	"os/exec"
	"slices"
	"testing"
)

// When a child process is killed, OnLine receives all its complete output lines before OnExit runs,
// but not its unfinished last line.
func TestKilledProcessDeliversCompleteLinesBeforeExit(t *testing.T) {
	var got []string
	err := Run(exec.Command("sh", "-c", `printf 'one\ntwo\nthr'; kill -9 $$`), Options{
		OnLine: func(line string) { got = append(got, line) },
		OnExit: func(err error) { got = append(got, err.Error()) },
	})
	if want := []string{"one", "two", "signal: killed"}; err == nil || !slices.Equal(got, want) {
		t.Errorf("got %q and error %v, want %q and an error", got, err, want)
	}
}
