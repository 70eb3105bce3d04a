package main

import (
	"flag"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var long = flag.Bool("long", false, "compile the edited standard library, and run tests with it")

// findSupportedToolchain returns the installed Go toolchain, and skips the test if replay does not
// support that toolchain.
func findSupportedToolchain(t *testing.T) toolchain {
	t.Helper()
	tools, err := findToolchain()
	if err == nil {
		err = tools.checkSupport()
	}
	if err != nil {
		t.Skip(err)
	}
	return tools
}

// runChecks runs the replay command on the package testdata/check, and returns its output. own
// holds the flags for replay, and testFlags holds the flags for go test.
func runChecks(t *testing.T, own []string, testFlags ...string) (string, error) {
	t.Helper()
	findSupportedToolchain(t)
	if !*long {
		t.Skip("it compiles the standard library, so it needs -long")
	}
	args := append(append(append([]string{"run", "."}, own...), "./testdata/check"), testFlags...)
	out, err := exec.Command("go", args...).CombinedOutput()
	return string(out), err
}

// The replay command makes concurrent Go tests reproducible: two runs with the same random seed
// schedule their goroutines in the same order.
func TestSameSeedProducesSameTrace(t *testing.T) {
	out, err := runChecks(t, []string{"-twice"}, "-count=4", "-run=TestCases")
	if err != nil || strings.Contains(out, "may not repeat") {
		t.Errorf("%v\n%s", err, out)
	}
}

// When the replay tool finds a random seed that makes a racy test fail, running the tool again with
// that seed reproduces the failure.
func TestFailingSeedReproducesFailure(t *testing.T) {
	out, _ := runChecks(t, nil, "-count=100", "-run=TestLostUpdate")
	found := regexp.MustCompile(`replay: -seed (\d+),.*`).FindAllStringSubmatch(out, -1)
	if len(found) == 0 || len(found) == 100 {
		t.Fatalf("%d of 100 seeds failed, want some\n%s", len(found), out)
	}
	last := found[len(found)-1]
	out, err := runChecks(t, []string{"-seed", last[1]}, "-run=TestLostUpdate")
	if err == nil || !strings.Contains(out, last[0]) {
		t.Errorf("want a failure with %q, got %v\n%s", last[0], err, out)
	}
}

// A test draws the same random numbers alone as after another test that has computed a shared value.
func TestRunAloneRepeatsRunInSeries(t *testing.T) {
	drawn := func(tests string) string {
		out, err := runChecks(t, nil, "-v", "-run", tests)
		line := regexp.MustCompile(`second has drawn .*`).FindString(out)
		if err != nil || line == "" {
			t.Fatalf("%v\n%s", err, out)
		}
		return line
	}
	if alone, inSeries := drawn("TestSharedValue/second"), drawn("TestSharedValue"); alone != inSeries {
		t.Errorf("alone: %s\nin a series: %s", alone, inSeries)
	}
}

// The project's tool for reproducing flaky tests says why it cannot work with an unsupported Go
// installation.
func TestReplayExplainsWhyGoRuntimeIsUnsupported(t *testing.T) {
	// The tool patches a copy of the Go runtime to make tests deterministic, so it needs runtime
	// sources that it knows.
	known, empty := knownVersions[0]+".3", t.TempDir()
	for want, tools := range map[string]toolchain{
		"this is go1.99.0, and replay knows only": {empty, "go1.99.0", "cache"},
		"this is devel go1.99-abc":                {empty, "devel go1.99-abc", "cache"},
		"GOTOOLCHAIN has downloaded " + known:     {filepath.Join("cache", "toolchain"), known, "cache"},
		"runtime/proc.go has nothing like":        {empty, known + " X:jsonv2", "cache"},
	} {
		if _, err := tools.editLibrary(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", tools, err, want)
		}
	}
}

// The helper that checks whether tests are deterministic returns an error when the output of two
// runs shows that different events happened.
func TestCompareTracesIgnoresOnlyOrder(t *testing.T) {
	// A trace is a checksum of the events in one test. Two runs that print no traces prove nothing,
	// so that is an error too. The order in which the tests print their traces does not matter.
	const a, b, c = "x.go:1: replay: A, trace 0a\n", "replay: B, trace 0b\n", "replay: B, trace 0c\n"
	if n, err := compareTraces(a+"ok 1s\n"+b, b+a+"ok 2s\n"); n != 2 || err != nil {
		t.Errorf("the same traces in another order: %d, %v", n, err)
	}
	for _, outputs := range [][2]string{{a + b, a + c}, {a + b, a}, {a, a + b}, {a + a + b, a + b + b}, {"ok", "ok"}} {
		if _, err := compareTraces(outputs[0], outputs[1]); err == nil {
			t.Errorf("%q count as equal", outputs)
		}
	}
}
