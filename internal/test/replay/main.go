// Command replay runs go test so that a seed decides all that happens in each bubble of
// testing/synctest: which goroutine runs, select, timers, the order of maps, math/rand and
// crypto/rand. A test that fails with a seed fails with it again, also alone and on a busy machine.
//
//	go run ./internal/test/replay [flags] package [flags of go test]
//
//	-seed N        the first seed, by default 1; each run of -count takes the next one
//	-C dir         the folder of the package's module
//	-twice         run the tests in two processes, and fail if their traces differ
//	-overlay file  more replaced files, as for go build
//	-check         run nothing, and fail with the reason if the installed Go cannot replay
//
// One goroutine of a bubble has the turn, until it blocks, ends or yields. The seed then chooses the
// next. It also chooses how often a lock or a channel operation ends a turn, which tries orders for
// which Go needs several processors. std/runtime/replay.go.txt has that scheduler.
//
// The command changes no installed file. It compiles the tests with edited copies of some files of
// the standard library, so its first run takes as long as one with an empty build cache. In such a
// test binary crypto/rand is predictable within bubbles.
//
// Replay has these limits:
//
//   - It must be ported to each Go release, and refuses releases that it does not know. It also
//     refuses a Go that GOTOOLCHAIN has downloaded, because Go's -overlay flag, which applies the
//     patch, cannot replace files in the module cache.
//   - It cannot repeat real sockets, or goroutines outside the bubble. The log reports when such a
//     goroutine wakes the bubble.
//   - It cannot repeat finalizers, weak pointers, the order of a map whose keys are structs with
//     pointers, or a sync.Map with pointer keys.
//   - State that outlives a bubble can make a test take one course alone, and another course after
//     other tests. Replay handles a sync.OnceValue that is created outside of bubbles, but no other
//     such state. If a printed command does not repeat a failure, run it with -v and compare its
//     trace with that of the failed run.
//   - It never switches goroutines between two atomic operations. So runs on several processors and
//     with the race detector are still needed.
//   - It has been run only on linux/amd64.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// yieldingPackages are the prefixes of the functions whose locks and channel operations may end a
// turn.
const yieldingPackages = "github.com/chubbygo/chubby github.com/hashicorp/raft"

// request is what the command line asks for.
type request struct {
	seed         uint64
	dir, overlay string
	twice, check bool
	testArgs     []string
}

func main() {
	var r request
	flag.Uint64Var(&r.seed, "seed", 1, "the first seed; each run of -count takes the next one")
	flag.StringVar(&r.dir, "C", ".", "the folder of the package's module")
	flag.BoolVar(&r.twice, "twice", false, "run the tests in two processes, and fail if their traces differ")
	flag.StringVar(&r.overlay, "overlay", "", "more replaced files, as for go build")
	flag.BoolVar(&r.check, "check", false, "only check that the installed Go can replay")
	flag.Parse()
	r.testArgs = flag.Args()
	if err := r.run(); err != nil {
		fmt.Fprintln(os.Stderr, "replay:", err)
		os.Exit(1)
	}
}

func (r request) run() error {
	tools, err := findToolchain()
	if err != nil {
		return err
	}
	files, err := tools.editLibrary()
	if err != nil || r.check {
		return err
	}
	if len(r.testArgs) == 0 {
		return errors.New("name a package, as in: go run ./internal/test/replay ./recipes -run TestLockerRunsJobOncePerInterval")
	}
	overlay, err := writeOverlay(files, r.overlay)
	if err != nil {
		return err
	}
	if !r.twice {
		return r.runTests(overlay, os.Stdout)
	}
	var first, second bytes.Buffer
	r.testArgs = append(r.testArgs, "-v")
	failed := errors.Join(r.runTests(overlay, io.MultiWriter(os.Stdout, &first)), r.runTests(overlay, &second))
	count, err := compareTraces(first.String(), second.String())
	if err != nil {
		return errors.Join(failed, err)
	}
	fmt.Printf("replay: all %d traces repeated\n", count)
	return failed
}

// runTests runs go test with the edited library. Only one processor is safe for its scheduler.
func (r request) runTests(overlay string, out io.Writer) error {
	cmd := exec.Command("go", append([]string{"test", "-overlay", overlay, "-vet=off", "-cpu=1", "-count=1"}, r.testArgs...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = r.dir, out, os.Stderr
	cmd.Env = append(cmd.Environ(), fmt.Sprint("REPLAY_SEED=", r.seed), "REPLAY_PACKAGES="+yieldingPackages)
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("go test: %w", err)
	}
	return nil
}

// traceLine matches the trace line that each bubble logs. A test may log more such lines for its
// own observations.
var traceLine = regexp.MustCompile(`replay: .*, trace [0-9a-f]+`)

// compareTraces fails unless two outputs of go test have the same traces, and returns their number.
func compareTraces(first, second string) (int, error) {
	a, b := traceLine.FindAllString(first, -1), traceLine.FindAllString(second, -1)
	if len(a) == 0 {
		return 0, errors.New("no test has called synctest.Test")
	}
	slices.Sort(a) // parallel tests end in any order
	slices.Sort(b)
	if slices.Equal(a, b) {
		return len(a), nil
	}
	differ := slices.DeleteFunc(slices.Clone(a), func(line string) bool { return slices.Contains(b, line) })
	return 0, fmt.Errorf("%d traces, then %d; these did not repeat:\n%s", len(a), len(b), strings.Join(differ, "\n"))
}
