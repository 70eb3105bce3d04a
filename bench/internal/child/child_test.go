//go:build unix

package child

import (
	"os/exec"
	"slices"
	"testing"
)

// The helper that runs subprocesses for benchmarks delivers every complete line that a killed
// process printed, and only then reports the exit.
func TestKilledProcessDeliversCompleteLinesBeforeExit(t *testing.T) {
	// The unfinished last line, "thr", must be dropped.
	var got []string
	err := Run(exec.Command("sh", "-c", `printf 'one\ntwo\nthr'; kill -9 $$`), Options{
		OnLine: func(line string) { got = append(got, line) },
		OnExit: func(err error) { got = append(got, err.Error()) },
	})
	if want := []string{"one", "two", "signal: killed"}; err == nil || !slices.Equal(got, want) {
		t.Errorf("got %q and error %v, want %q and an error", got, err, want)
	}
}
