package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// With -changed, a released test is left out only if go test runs the same test on the same data.
func TestReleasedTestRunsUnlessCheckoutHasItUnchanged(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("this test needs git")
	}
	for _, variable := range os.Environ() {
		// In a git hook, these variables would point the commands below at the real repository.
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "GIT_") {
			t.Setenv(name, "") // restores the variable after the test
			os.Unsetenv(name)
		}
	}
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("GIT_CONFIG_NOSYSTEM", "1")
	const tests = "package chubby_test\nfunc TestA() { _ = 1 }\nfunc TestB() { _ = 2 }\n"
	weakened := strings.Replace(tests, "_ = 2", "", 1)
	for _, c := range []struct {
		name, file, text string
		committed        bool
		want             int
	}{
		{"only the library changes", "a.go", "package chubby", true, 0},
		{"one test changes", "a_test.go", weakened, true, 1},
		{"the change is not committed", "a_test.go", weakened, false, 2},
		{"test data changes", "testdata/golden", "new", true, 2},
		{"test data is added", "testdata/more", "new", true, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			git := func(args string) {
				const config = "-c user.name=test -c user.email=test@example.com -c maintenance.auto=false "
				if out, err := exec.Command("git", strings.Fields(config+args)...).CombinedOutput(); err != nil {
					t.Fatalf("git %s: %v\n%s", args, err, out)
				}
			}
			add := func(file, text string) {
				if err := writeFiles(".", map[string][]byte{file: []byte(text)}); err != nil {
					t.Fatal(err)
				}
				git("add .")
			}
			git("init")
			add("a_test.go", tests)
			add("testdata/golden", "old")
			git("commit -m release")
			git("tag release")
			add(c.file, c.text)
			if c.committed {
				git("commit -m change")
			}

			seen, err := findCurrentTests("release")
			if err != nil {
				t.Fatal(err)
			}
			s := &selection{wanted: regexp.MustCompile(""), seen: seen}
			if _, err := selectFiles("release", s); err != nil || s.kept != c.want {
				t.Errorf("%d released tests run, want %d; error: %v", s.kept, c.want, err)
			}
		})
	}
}
