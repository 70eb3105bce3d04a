// Command fuzz runs every fuzz target of the main module in turn, each for a given time. Run it in
// internal/test/robust:
//
//	go run ./fuzz -for 10m [-run regexp] [-parallel n]
//
// Go's fuzzer can wait forever, so a target that hangs is killed with all its processes and counts
// as failed. Inputs that add coverage stay in Go's build cache for the next run. A failing input is
// written to the package's testdata/fuzz, where it becomes a regression test.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

const (
	buildTime = 30 * time.Minute // for one package, with its instrumentation
	spare     = time.Minute      // extra time per target for startup, loading the corpus and minimizing
)

func main() {
	var r runner
	flag.StringVar(&r.root, "C", "../../..", "root of the module whose targets are run")
	flag.DurationVar(&r.each, "for", 10*time.Second, "time for each target")
	flag.IntVar(&r.parallel, "parallel", 0, "inputs tried at a time; 0 = one for each processor")
	run := flag.String("run", ".", "regular expression of the targets")
	flag.Parse()
	wanted, err := regexp.Compile(*run)
	if err == nil {
		err = r.all(wanted)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "fuzz:", err)
		os.Exit(1)
	}
}

type runner struct {
	root, tmp, cache string
	each             time.Duration
	parallel         int
}

// all runs the targets whose names match and reports the failures at the end.
func (r *runner) all(wanted *regexp.Regexp) error {
	list, err := r.output("go", "list", "-f", "{{.ImportPath}} {{.Dir}}", "./...")
	if err != nil {
		return err
	}
	if r.cache, err = r.output("go", "env", "GOCACHE"); err != nil {
		return err
	}
	if r.tmp, err = os.MkdirTemp("", "fuzz"); err != nil {
		return err
	}
	defer os.RemoveAll(r.tmp)
	var failed []string
	ran := 0
	for _, line := range strings.Split(list, "\n") {
		pkg, dir, _ := strings.Cut(line, " ")
		targets, err := targetsIn(dir, wanted)
		if err != nil {
			return err
		}
		if len(targets) == 0 {
			continue
		}
		binary := filepath.Join(r.tmp, "fuzz.test")
		if out, err := r.run(buildTime, r.root, "go", "test", "-c", "-fuzz", ".", "-o", binary, pkg); err != nil {
			return fmt.Errorf("%s: %w\n%s", pkg, err, out)
		}
		for _, target := range targets {
			ran++
			if !r.one(binary, pkg, dir, target) {
				failed = append(failed, target)
			}
		}
	}
	switch {
	case ran == 0:
		return errors.New("no target has such a name")
	case len(failed) > 0:
		return fmt.Errorf("%d of %d targets failed: %s", len(failed), ran, strings.Join(failed, ", "))
	}
	fmt.Printf("%d targets, %v each, no failure\n", ran, r.each)
	return nil
}

var targetLine = regexp.MustCompile(`(?m)^func (Fuzz\w+)\(`)

// targetsIn finds the fuzz targets in a directory's tests.
func targetsIn(dir string, wanted *regexp.Regexp) (targets []string, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			return nil, err
		}
		for _, m := range targetLine.FindAllSubmatch(b, -1) {
			if name := string(m[1]); wanted.MatchString(name) {
				targets = append(targets, name)
			}
		}
	}
	return targets, nil
}

// one fuzzes one target, prints the result, and reports whether the target passed.
func (r *runner) one(binary, pkg, dir, target string) bool {
	// Go also minimizes inputs that merely add coverage, by default for a minute each, and does not
	// fuzz in the meantime.
	args := []string{
		"-test.run", "^$", "-test.fuzz", "^" + target + "$", "-test.fuzztime", r.each.String(), "-test.fuzzminimizetime", "1s",
		"-test.fuzzcachedir", filepath.Join(r.cache, "fuzz", filepath.FromSlash(pkg)),
	}
	if r.parallel > 0 {
		args = append(args, "-test.parallel", fmt.Sprint(r.parallel))
	}
	out, err := r.run(r.each+spare, dir, binary, args...)
	if err != nil && !bytes.Contains(out, []byte("Failing input written")) && bytes.Contains(out, []byte("context deadline exceeded")) {
		err = nil // -fuzztime expired in the middle of an input, which Go reports as a failure
	}
	if err != nil {
		fmt.Printf("%-22s FAILED: %v\n%s\n", target, err, out)
		return false
	}
	fmt.Printf("%-22s %s\n", target, lastProgress(out))
	return true
}

// lastProgress returns the fuzzer's last progress line.
func lastProgress(out []byte) string {
	last := ""
	for _, line := range strings.Split(string(out), "\n") {
		if strings.Contains(line, "execs:") {
			last = strings.TrimPrefix(line, "fuzz: ")
		}
	}
	return last
}

func (r *runner) output(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.Stderr = r.root, os.Stderr
	b, err := cmd.Output()
	return strings.TrimSpace(string(b)), err
}

// run runs a command with a time limit. At the limit, all processes that the command started are
// killed.
func (r *runner) run(limit time.Duration, dir, name string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	killAll(cmd)
	cmd.WaitDelay = 5 * time.Second // in case a surviving child keeps the pipe open
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		err = fmt.Errorf("killed after %v: %w", limit, err)
	}
	return out, err
}
