package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The list stays true to the source: each text is there once, and each test exists. Whether the tests find the mutants is
// for the command to say.
func TestList(t *testing.T) {
	t.Chdir(filepath.Join("..", "..", ".."))
	all, err := readLists()
	if err != nil {
		t.Fatal(err)
	}
	sources := make(map[string]string) // of the tests, by package
	seen := make(map[string]bool)
	for _, m := range all {
		if seen[m.name] {
			t.Errorf("%s is there twice", m.name)
		}
		seen[m.name] = true
		if _, err := m.changed(); err != nil {
			t.Errorf("%s: %v", m.name, err)
		}
		if sources[m.pkg] == "" {
			sources[m.pkg] = readTests(t, m.pkg)
		}
		if !strings.Contains(sources[m.pkg], "\nfunc "+m.test+"(") {
			t.Errorf("%s: no test %s in %s", m.name, m.test, m.pkg)
		}
	}
	t.Logf("%d mutants", len(all))
}

// readTests returns the text of all test files in dir.
func readTests(t *testing.T, dir string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all.String()
}

// Tests of nested modules are run where they are.
func TestModule(t *testing.T) {
	t.Chdir(filepath.Join("..", "..", ".."))
	for pkg, want := range map[string][2]string{
		".":                          {".", "./."},
		"./internal/node/join":       {".", "./internal/node/join"},
		"./internal/test/robust/sim": {filepath.FromSlash("internal/test/robust"), "./sim"},
	} {
		if dir, name := module(pkg); dir != want[0] || name != want[1] {
			t.Errorf("%s is %s in %s, want %s in %s", pkg, name, dir, want[1], want[0])
		}
	}
}

func TestOrderByFiles(t *testing.T) {
	var all []mutant
	for _, name := range []string{"a1", "a2", "a3", "b1", "c1", "c2"} {
		all = append(all, mutant{name: name, file: filepath.Join("dir", name[:1])})
	}
	got := ""
	for _, m := range orderByFiles(all, []string{"dir/c", "README.md", "dir/a", "dir/c"}) {
		got += m.name + " "
	}
	if want := "c2 a3 c1 a2 a1 "; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestParse(t *testing.T) {
	const good = "# Title\n\n### one\n\n`a/b.go`, killed by `TestX` in `./a`\n\nWhy.\n\n```go\n\tx\n\ty\n```\n```go\nz\n```\n"
	all, err := parse(good)
	want := mutant{"one", filepath.FromSlash("a/b.go"), "./a", "TestX", "\tx\n\ty", "z"}
	if err != nil || len(all) != 1 || all[0] != want {
		t.Errorf("parse = %+v, %v", all, err)
	}
	for name, bad := range map[string]string{
		"empty":           "# Title\n",
		"no place":        strings.Replace(good, "killed", "found", 1),
		"one block":       strings.Replace(good, "```go\nz\n```\n", "", 1),
		"nothing to find": strings.Replace(good, "\tx\n\ty\n", "", 1),
		"no change":       strings.Replace(good, "\tx\n\ty", "z", 1),
	} {
		if _, err := parse(bad); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}
