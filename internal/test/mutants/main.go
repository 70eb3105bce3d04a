// Command mutants runs the mutation tests. It applies the mutations listed in this directory one at
// a time, and reports which of them the named tests detect. Run it in the module's root:
//
//	go run ./internal/test/mutants [-run regexp] [-in regexp] [-since commit] [-for duration] [-seed N] [-compile] [-v]
//
// The source is not modified, because the go command compiles the changed files through an overlay.
// The command fails if a mutant is not detected, does not compile, or quotes text that does not
// occur exactly once in its file.
package main

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

//go:embed *.md
var lists embed.FS

// mutant is one mutation from a list.
type mutant struct {
	name     string
	file     string
	pkg      string
	test     string
	old, new string
}

func main() {
	run := flag.String("run", ".", "regular expression of the mutants to plant")
	in := flag.String("in", ".", "regular expression of the files whose mutants are planted")
	compile := flag.Bool("compile", false, "only check that the mutants compile")
	since := flag.String("since", "", "plant only in the files that have changed since this commit, the latest first")
	var p planter
	flag.DurationVar(&p.budget, "for", 0, "begin no mutant after this time; 0 = no limit")
	flag.Uint64Var(&p.seed, "seed", 0, "run each test once, under internal/test/replay with this seed; 0 = without replay")
	flag.BoolVar(&p.verbose, "v", false, "print what the tests say")
	flag.Parse()
	chosen, err := chooseMutants(*run, *in)
	if err == nil && *since != "" {
		var files []string
		files, err = listChangedFiles(*since)
		chosen = orderByFiles(chosen, files)
	}
	switch {
	case err != nil:
	case *compile:
		err = compileAll(chosen)
	default:
		err = p.plantAll(chosen)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// chooseMutants returns the mutants whose names and files match the two regular expressions.
func chooseMutants(names, files string) ([]mutant, error) {
	name, err := regexp.Compile(names)
	if err != nil {
		return nil, err
	}
	file, err := regexp.Compile(files)
	if err != nil {
		return nil, err
	}
	all, err := readLists()
	if err != nil {
		return nil, err
	}
	chosen := slices.DeleteFunc(all, func(m mutant) bool {
		return !name.MatchString(m.name) || !file.MatchString(filepath.ToSlash(m.file))
	})
	if len(chosen) == 0 {
		return nil, errors.New("no mutant has such a name and file")
	}
	return chosen, nil
}

// planter applies mutations and runs their tests, as configured by the flags.
type planter struct {
	budget  time.Duration
	seed    uint64
	verbose bool
}

// plantAll tests the mutants one after the other.
func (p planter) plantAll(all []mutant) error {
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	alive, broken := 0, 0
	sound := make(map[[2]string]bool)
	began := time.Now()
	for i, m := range all {
		if p.budget > 0 && time.Since(began) > p.budget {
			fmt.Printf("the time is up after %d of %d mutants\n", i, len(all))
			all = all[:i]
			break
		}
		// A test that fails without the mutation proves nothing.
		if key := [2]string{m.pkg, m.test}; !sound[key] {
			if out, err := p.runTest(m, "", 1); err != nil {
				broken++
				fmt.Printf("%-30s CANNOT BE JUDGED: %s in %s fails without a mutant: %v\n%s\n", m.name, m.test, m.pkg, err, out)
				continue
			}
			sound[key] = true
		}
		start := time.Now()
		found, out, err := p.plant(m, dir)
		verdict := "killed by"
		switch {
		case err != nil:
			broken++
			verdict = fmt.Sprintf("CANNOT BE PLANTED: %v:", err)
		case !found:
			alive++
			verdict = "SURVIVES"
		}
		fmt.Printf("%-30s %s %s (%s, %.1fs)\n", m.name, verdict, m.test, m.pkg, time.Since(start).Seconds())
		if p.verbose || err != nil {
			fmt.Println(out)
		}
	}
	if alive+broken > 0 {
		return fmt.Errorf("of %d mutants %d survive and %d cannot be planted or judged", len(all), alive, broken)
	}
	return nil
}

// changed returns the contents of the mutant's file with the mutation applied.
func (m mutant) changed() (string, error) {
	b, err := os.ReadFile(m.file)
	if err != nil {
		return "", err
	}
	text := string(b)
	if n := strings.Count(text, m.old); n != 1 {
		return "", fmt.Errorf("the text to change is %d times in %s, want once", n, m.file)
	}
	return strings.Replace(text, m.old, m.new, 1), nil
}

// plant runs the mutant's test on the mutated source and reports whether the test failed. A build
// failure does not count.
func (p planter) plant(m mutant, dir string) (found bool, out string, err error) {
	text, err := m.changed()
	if err != nil {
		return false, "", err
	}
	changed, overlay := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(changed, []byte(text), 0o600); err != nil {
		return false, "", err
	}
	here, err := filepath.Abs(m.file)
	if err != nil {
		return false, "", err
	}
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {here: changed}})
	if err != nil {
		return false, "", err
	}
	if err := os.WriteFile(overlay, replace, 0o600); err != nil {
		return false, "", err
	}
	runs := triesMost
	if p.seed != 0 {
		runs = 1
	}
	out, err = p.runTest(m, overlay, runs)
	switch {
	case err == nil:
		return false, out, nil
	case strings.Contains(out, "--- FAIL: "), strings.Contains(out, "panic: "):
		return true, out, nil
	}
	return false, out, fmt.Errorf("the test did not run: %w", err)
}

const (
	// testTimeout stops a test that hangs because of a mutation.
	testTimeout = time.Minute
	// triesMost is how often a test may pass before its mutant counts as alive. Some faults show only
	// in some orders of goroutines.
	triesMost = 40
)

// runTest runs the mutant's test until it fails, at most runs times.
func (p planter) runTest(m mutant, overlay string, runs int) (out string, err error) {
	for range runs {
		if out, err = p.runTestOnce(m, overlay); err != nil {
			break
		}
	}
	return out, err
}

func (p planter) runTestOnce(m mutant, overlay string) (out string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*testTimeout)
	defer cancel()
	dir, pkg := module(m.pkg)
	args := []string{"test", "-C", dir, "-vet=off", "-count=1"}
	if p.seed != 0 {
		args = []string{"run", "./internal/test/replay", "-C", dir, "-seed", fmt.Sprint(p.seed)}
	}
	if overlay != "" {
		args = append(args, "-overlay", overlay)
	}
	cmd := exec.CommandContext(ctx, "go", append(args, pkg, "-timeout", testTimeout.String(), "-run", "^"+m.test+"$")...)
	b, err := cmd.CombinedOutput()
	if err == nil && strings.Contains(string(b), "no tests to run") {
		err = errors.New("there is no such test")
	}
	return string(b), err
}

// module returns the directory of the possibly nested module that contains a package, and the
// package's path within that module.
func module(pkg string) (dir, name string) {
	name = "."
	for dir = filepath.Clean(pkg); dir != "."; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			break
		}
		name = path.Join(filepath.Base(dir), name)
	}
	return dir, "./" + name
}

var (
	place = regexp.MustCompile("^`([^`]+)`, killed by `([^`]+)` in `([^`]+)`")
	fence = "```"
)

// readLists reads all lists, in the order of their names.
func readLists() ([]mutant, error) {
	files, err := lists.ReadDir(".")
	if err != nil {
		return nil, err
	}
	var all []mutant
	for _, f := range files {
		if f.Name() == "README.md" {
			continue
		}
		text, err := lists.ReadFile(f.Name())
		if err != nil {
			return nil, err
		}
		some, err := parse(string(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name(), err)
		}
		all = append(all, some...)
	}
	return all, nil
}

// parse reads the mutants of one list. Each has a level-three heading with its name, a line
// "`file`, killed by `test` in `package`", a description, and two Go blocks: the original text and
// the mutated text.
func parse(text string) ([]mutant, error) {
	var all []mutant
	for _, section := range strings.Split(text, "\n### ")[1:] {
		name, rest, _ := strings.Cut(section, "\n")
		m := mutant{name: strings.TrimSpace(name)}
		at := place.FindStringSubmatch(strings.TrimSpace(rest))
		if at == nil {
			return nil, fmt.Errorf("%s: no line that says which file and test", m.name)
		}
		m.file, m.test, m.pkg = filepath.FromSlash(at[1]), at[2], at[3]
		blocks := strings.Split(rest, fence)
		if len(blocks) != 5 {
			return nil, fmt.Errorf("%s: %d code blocks, want 2", m.name, len(blocks)/2)
		}
		m.old, m.new = code(blocks[1]), code(blocks[3])
		if m.old == "" || m.old == m.new {
			return nil, fmt.Errorf("%s: nothing changes", m.name)
		}
		all = append(all, m)
	}
	if len(all) == 0 {
		return nil, errors.New("the list is empty")
	}
	return all, nil
}

// code returns the contents of a code block, without the language tag and the final newline.
func code(block string) string {
	_, body, _ := strings.Cut(block, "\n")
	return strings.TrimSuffix(body, "\n")
}
