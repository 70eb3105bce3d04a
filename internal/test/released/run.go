package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// outcome is the result of go test for one package.
type outcome struct {
	failed      bool
	passedTests int
	failedTests []string          // the names of the failed top-level tests
	output      map[string]string // by top-level test; "" is the package itself and its compiler
}

// panicked reports whether a panic has ended the package's tests early.
func (o *outcome) panicked() bool {
	for _, text := range o.output {
		if strings.Contains(text, "panic: ") || strings.Contains(text, "fatal error: ") {
			return true
		}
	}
	return false
}

// maxAttempts is how often a released test must fail before it counts as broken.
const maxAttempts = 3

// runTests runs all tests of the module in dir. A flaky released test cannot be fixed, so failed
// tests run again, and count as broken only if they fail every time.
func runTests(dir string) error {
	outcomes, err := runGoTest(dir, "./...", nil)
	if err != nil {
		return err
	}
	passed := 0
	var broken []string
	for _, pkg := range slices.Sorted(maps.Keys(outcomes)) {
		o := outcomes[pkg]
		passed += o.passedTests
		for attempt := 1; o.failed && attempt < maxAttempts; attempt++ {
			fmt.Printf("%s has failed %v, and runs again\n", pkg, o.failedTests)
			only := o.failedTests
			if o.panicked() {
				only = nil // the tests after the panic have not run
			}
			again, err := runGoTest(dir, pkg, only)
			if err != nil {
				return err
			}
			o = again[pkg]
			if only != nil {
				passed += o.passedTests
			}
		}
		if o.failed {
			for _, test := range append(o.failedTests, "") {
				fmt.Print(o.output[test])
			}
			broken = append(broken, fmt.Sprintf("%s %v", pkg, o.failedTests))
		}
	}
	fmt.Println(passed, "released tests have passed")
	if len(broken) > 0 {
		return fmt.Errorf("the checkout breaks released tests. Fix the checkout, or list the break in edits.txt or exceptions.txt:\n%s",
			strings.Join(broken, "\n"))
	}
	if passed == 0 {
		return errors.New("no test has run")
	}
	return nil
}

// runGoTest runs go test in dir, and returns the outcomes by package. If only is nil, all tests
// run.
func runGoTest(dir, packages string, only []string) (map[string]*outcome, error) {
	// Do not add -trimpath: it would compile chubby and the standard library a second time.
	args := []string{"test", "-json", "-short", "-count=1", "-vet=off", "-ldflags=-s"}
	if only != nil {
		args = append(args, "-run", "^("+strings.Join(only, "|")+")$")
	}
	cmd := exec.Command("go", append(args, packages)...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	cmd.Env = append(os.Environ(), "GOWORK=off")
	out, runErr := cmd.Output()
	outcomes := make(map[string]*outcome)
	builds := make(map[string]string) // output of the compiler, by the name of the build
	exitExplained := runErr == nil    // go test has succeeded, or a failed package explains its exit code
	for events := json.NewDecoder(bytes.NewReader(out)); events.More(); {
		var e struct{ Action, Package, Test, Output, ImportPath, FailedBuild string }
		if err := events.Decode(&e); err != nil {
			return nil, fmt.Errorf("output of %v: %w", cmd, err)
		}
		if e.Package == "" {
			builds[e.ImportPath] += e.Output
			continue
		}
		o := outcomes[e.Package]
		if o == nil {
			o = &outcome{output: make(map[string]string)}
			outcomes[e.Package] = o
		}
		test, _, isSubtest := strings.Cut(e.Test, "/")
		o.output[test] += e.Output
		switch {
		case isSubtest:
		case e.Action == "pass" && test != "":
			o.passedTests++
			delete(o.output, test)
		case e.Action == "fail" && test != "":
			o.failedTests = append(o.failedTests, test)
		case e.Action == "fail":
			o.failed, exitExplained = true, true
			o.output[""] += builds[e.FailedBuild]
		}
	}
	if !exitExplained {
		return nil, fmt.Errorf("%v: %w", cmd, runErr)
	}
	return outcomes, nil
}
