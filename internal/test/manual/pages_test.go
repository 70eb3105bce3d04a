package manual

import (
	"errors"
	"fmt"
	"go/ast"
	"go/doc"
	"go/format"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence"
)

var citation = regexp.MustCompile("`((?:Test|Fuzz|Example|Benchmark)\\w+)`")

// declaredTests are the names of all tests in this repository.
func declaredTests(t *testing.T) map[string]bool {
	t.Helper()
	there := make(map[string]bool)
	declared := regexp.MustCompile(`(?m)^func (\w+)\(`)
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		b, err := os.ReadFile(path)
		for _, m := range declared.FindAllSubmatch(b, -1) {
			there[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return there
}

func readDoc(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// Each test that a page or a safety argument names must exist.
func TestNamedTestsExist(t *testing.T) {
	there := declaredTests(t)
	for _, page := range pages(t) {
		for _, m := range citation.FindAllStringSubmatch(readDoc(t, page), -1) {
			if !there[m[1]] {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
	arguments, err := filepath.Glob("internal/*/argument.go")
	deeper, _ := filepath.Glob("internal/*/*/argument.go") // the pattern is valid
	arguments = append(arguments, deeper...)
	if err != nil || len(arguments) == 0 {
		t.Errorf("no argument beside the code: %v", err)
	}
	for _, file := range arguments {
		for _, m := range regexp.MustCompile(`\b(?:Test|Fuzz|Benchmark)[A-Z]\w+`).FindAllString(readDoc(t, file), -1) {
			if !there[m] {
				t.Errorf("%s names %s, which does not exist", file, m)
			}
		}
	}
}

// chubbygo.md says what became of each feature and each defect: shown by tests that are there, or a sentence.
func TestLedgerIsWhole(t *testing.T) {
	there := declaredTests(t)
	rows := make(map[string][]string)
	for _, line := range strings.Split(readDoc(t, "internal/test/manual/chubbygo.md"), "\n") {
		cells := strings.Split(strings.TrimSuffix(strings.TrimPrefix(line, "|"), "|"), "|")
		if name := strings.TrimSpace(cells[0]); regexp.MustCompile(`^[LD]\d+$`).MatchString(name) {
			if rows[name] != nil {
				t.Errorf("%s twice", name)
			}
			for i := range cells {
				cells[i] = strings.TrimSpace(cells[i])
			}
			rows[name] = cells
		}
	}
	check := func(name string, cells int) (row []string, cited int) {
		row = rows[name]
		if len(row) != cells {
			t.Errorf("%s: %d cells, want %d", name, len(row), cells)
			return nil, 0
		}
		for _, m := range citation.FindAllStringSubmatch(row[cells-1], -1) {
			if cited++; !there[m[1]] {
				t.Errorf("%s cites %s, which does not exist", name, m[1])
			}
		}
		return row, cited
	}
	for i := 1; i <= 47; i++ {
		name := fmt.Sprint("L", i)
		row, cited := check(name, 4)
		if row == nil {
			continue
		}
		switch row[2] {
		case "works":
			if cited == 0 {
				t.Errorf("%s works, and no test shows it", name)
			}
		case "replaced":
		default:
			t.Errorf("%s: %q, want works or replaced", name, row[2])
		}
	}
	for i := 1; i <= 20; i++ {
		name := fmt.Sprint("D", i)
		if row, cited := check(name, 3); row != nil && cited == 0 {
			t.Errorf("%s: no test would see it again", name)
		}
	}
}

// pages are all that users and maintainers read.
func pages(t *testing.T) []string {
	t.Helper()
	docs, err := fs.Glob(os.DirFS("."), "docs/*.md") // with slashes on every system
	if err != nil {
		t.Fatal(err)
	}
	internals, err := fs.Glob(os.DirFS("."), "docs/internals/*.md")
	if err != nil {
		t.Fatal(err)
	}
	return append(append(docs, internals...), "README.md", ".github/CONTRIBUTING.md", ".github/SECURITY.md",
		"CHANGELOG.md", "bench/README.md", "examples/README.md", "internal/test/robust/sim/README.md", "internal/test/manual/chubbygo.md",
		"contrib/README.md", "contrib/gorm/README.md", "contrib/pgx/README.md", "contrib/mongo/README.md", "contrib/redis/README.md")
}

// A block is Go source in a page.
type block struct {
	file string
	line int // of its first line in the file
	text string
}

func (b block) program() bool { return strings.HasPrefix(b.text, "package ") }

// source gives the block with its own position, so that errors name the page.
func (b block) source() string { return fmt.Sprintf("//line %s:%d\n%s", b.file, b.line, b.text) }

// goBlocks are those of all pages, by page.
func goBlocks(t *testing.T) map[string][]block {
	t.Helper()
	blocks := make(map[string][]block)
	fenced := regexp.MustCompile("(?ms)^```go\n(.*?)^```$")
	for _, page := range pages(t) {
		text := readDoc(t, page)
		for _, m := range fenced.FindAllStringSubmatchIndex(text, -1) {
			line := 1 + strings.Count(text[:m[2]], "\n")
			blocks[page] = append(blocks[page], block{page, line, text[m[2]:m[3]]})
		}
	}
	return blocks
}

// The Go code of the pages compiles, as their readers meet it: a block may use what the blocks before it on its page
// made, the declarations of the whole page, and what stands in the head here. What is only declared is for the reader to use.
func TestPagesCompile(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles")
	}
	t.Parallel()
	const module = "github.com/chubbygo/chubby"
	packages := strings.Fields("bytes cmp context crypto/rand database/sql errors fmt io log log/slog math net net/http os os/signal strings sync syscall testing time " +
		module + " " + module + "/fence " + module + "/fence/sqlfence " + module + "/recipes " + module + "/chubbyhttp " + module + "/chubbytest " +
		module + "/contrib/witness " + module + "/contrib/witness/sqlwitness")
	list := exec.CommandContext(t.Context(), "go", append([]string{"list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}"}, packages...)...)
	out, err := list.Output()
	if err != nil {
		t.Fatalf("%v: %v", list, err)
	}
	exports := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = file
	}
	fset := token.NewFileSet()
	imports := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	check := func(name, source string) {
		t.Helper()
		file, err := parser.ParseFile(fset, filepath.Base(name), source, parser.SkipObjectResolution)
		if err != nil {
			t.Error(err)
			return
		}
		config := types.Config{Importer: imports, Error: func(err error) {
			if e := (types.Error{}); !errors.As(err, &e) || !e.Soft { // soft: declared or imported, and not used
				t.Error(err)
			}
		}}
		config.Check(name, fset, []*ast.File{file}, nil)
	}

	driver := regexp.MustCompile(`(?m)^\t_ ".*"$`) // The packages above include no SQL driver.
	blocks := goBlocks(t)
	if len(blocks["README.md"]) == 0 {
		t.Errorf("README.md has %d Go blocks; has its form changed?", len(blocks["README.md"]))
	}
	delete(blocks, "docs/guide.md")  // see TestGuideShowsTheService
	delete(blocks, "docs/stores.md") // needs other modules; see TestStoresPageMatchesTestedCode
	for page, all := range blocks {
		head := "package page\n"
		for _, path := range packages {
			head += fmt.Sprintf("import %q\n", path)
		}
		var declared, done strings.Builder
		depth := 0
		for _, b := range all {
			if formatted, err := format.Source([]byte(b.text)); err == nil && string(formatted) != b.text {
				t.Errorf("%s:%d: gofmt has it as\n%s", b.file, b.line, formatted)
			}
			if b.program() {
				check(page, driver.ReplaceAllString(b.source(), ""))
			} else if _, err := parser.ParseFile(token.NewFileSet(), page, "package page\n"+b.text, 0); err == nil {
				declared.WriteString(b.source())
			} else {
				done.WriteString("{\n" + b.source())
				depth++
			}
		}
		check(page, head+declared.String()+`
func _(ctx context.Context, t *testing.T, node *chubby.Node, secret, data []byte, dir string,
	work func(context.Context, chubby.Sequencer) error) (err error) {
`+done.String()+strings.Repeat("}\n", depth)+"return nil\n}\n")
	}
}

// The shortest example does what it says.
func TestHello(t *testing.T) {
	if testing.Short() {
		t.Skip("links a program")
	}
	t.Parallel()
	var log strings.Builder
	run := exec.CommandContext(t.Context(), "go", "run", "examples/hello/main.go")
	run.Stderr = &log
	out, err := run.Output()
	if err != nil {
		t.Fatalf("%v:\n%s", err, log.String())
	}
	if !strings.Contains(log.String(), "cell leader") {
		t.Errorf("its node tells nothing: %s", log.String())
	}
	_, text, _ := strings.Cut(strings.TrimSpace(string(out)), ": ")
	if s, err := fence.Parse(text); err != nil || s.Path != "/service/primary" {
		t.Errorf("it prints %q, which ends in no sequencer of /service/primary: %v", out, err)
	}
}

// The guide shows the whole program of examples/service and a part of its tests, word for word.
func TestGuideShowsTheService(t *testing.T) {
	_, program, _ := strings.Cut(readDoc(t, "examples/service/main.go"), "\n)\n\n")
	tests := readDoc(t, "examples/service/main_test.go")
	var shown []string
	for _, b := range goBlocks(t)["docs/guide.md"] {
		if !strings.Contains(tests, b.text) {
			shown = append(shown, b.text)
		}
	}
	if program == "" || strings.Join(shown, "\n") != program {
		t.Error("docs/guide.md has other code than examples/service")
	}
}

// The page on remote clients shows the code of examples/remote, word for word.
func TestClientsPageShowsTheExample(t *testing.T) {
	blocks := goBlocks(t)["docs/clients.md"]
	if len(blocks) != 1 || !strings.Contains(readDoc(t, "examples/remote/main.go"), blocks[0].text) {
		t.Error("docs/clients.md has other code than examples/remote")
	}
}

// Modules of their own show a whole program in their README. It is the one that is built with them.
func TestReadmesOfModules(t *testing.T) {
	for page, program := range map[string]string{
		"contrib/certmagic/README.md": "contrib/certmagic/example/main.go",
		"contrib/grpc/README.md":      "contrib/grpc/example/main.go",
		"examples/gocron/README.md":   "examples/gocron/main.go",
	} {
		if !strings.Contains(readDoc(t, page), "```go\n"+readDoc(t, program)+"```\n") {
			t.Errorf("%s has another program than %s", page, program)
		}
	}
}

// docs/building.md counts the modules that come along with chubby, and names those whose licence is the MPL.
func TestPagesNameModules(t *testing.T) {
	if runtime.GOOS != "linux" || testing.Short() {
		t.Skip("lists packages; other systems link others")
	}
	t.Parallel()
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}", ".")
	out, err := list.Output()
	if err != nil {
		t.Fatalf("%v: %v", list, err)
	}
	linked := slices.Compact(slices.Sorted(strings.Lines(string(out))))
	linked = slices.DeleteFunc(linked, func(line string) bool { return strings.TrimSpace(line) == "" })
	var mozilla []string
	for _, line := range linked {
		module, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		files, _ := filepath.Glob(filepath.Join(dir, "LICENSE*"))
		if len(files) == 0 {
			t.Fatalf("%s has no licence", module)
		}
		switch licence := readDoc(t, files[0]); {
		case strings.Contains(licence, "Mozilla Public License"):
			mozilla = append(mozilla, module)
		case !regexp.MustCompile(`Permission is hereby granted|Apache License|Redistribution and use`).MatchString(licence):
			t.Errorf("the licence of %s is not MIT, Apache or BSD", module)
		}
	}

	_, section, _ := strings.Cut(readDoc(t, "docs/building.md"), "## Which modules")
	section, _, _ = strings.Cut(section, "\n## ")
	var named []string
	for _, m := range regexp.MustCompile("`([a-z.]+/[^`]+)`").FindAllStringSubmatch(section, -1) {
		named = append(named, m[1])
	}
	slices.Sort(named)
	if !slices.Equal(named, mozilla) {
		t.Errorf("docs/building.md names\n%q\nand the modules with the MPL are\n%q", named, mozilla)
	}
	if count := fmt.Sprintf("%d modules", len(linked)); !strings.Contains(section, count) {
		t.Errorf("docs/building.md does not say %q", count)
	}
}

// Links between the pages, and from them into the source, lead somewhere.
func TestPagesLink(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)\s#]*)(?:#([^)\s]*))?\)`)
	heading := regexp.MustCompile(`(?m)^#+ (.*)$`)
	fenced := regexp.MustCompile("(?ms)^```.*?^```$")
	drop := regexp.MustCompile(`[^\p{L}\p{N}_\- ]`)
	anchors := func(page string) map[string]bool {
		there := make(map[string]bool)
		for _, m := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(readDoc(t, page), ""), -1) {
			there[strings.ReplaceAll(drop.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
		}
		return there
	}
	for _, page := range pages(t) {
		for _, m := range link.FindAllStringSubmatch(fenced.ReplaceAllString(readDoc(t, page), ""), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			to := page
			if m[1] != "" {
				to = filepath.Join(filepath.Dir(page), filepath.FromSlash(m[1]))
			}
			if _, err := os.Stat(to); err != nil {
				t.Errorf("%s: %v", page, err)
			} else if m[2] != "" && !anchors(to)[m[2]] {
				t.Errorf("%s links to %s, which has no heading #%s", page, to, m[2])
			}
		}
	}
}

// Each example in the reference is a program: copied into a main.go it runs as it stands and prints what it says. The
// documentation makes that program of the example's body and the imports alone if it needs nothing else.
func TestExamplesStandAlone(t *testing.T) {
	for _, dir := range []string{".", "fence", "recipes", "chubbytest"} {
		names, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}
		var files []*ast.File
		for _, name := range names {
			f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, f)
		}
		examples := doc.Examples(files...)
		if len(examples) == 0 {
			t.Errorf("%s has no example", dir)
		}
		for _, e := range examples {
			if e.Play == nil {
				t.Errorf("%s: Example%s uses something that only the tests have", dir, e.Name)
				continue
			}
			for _, d := range e.Play.Decls {
				if f, ok := d.(*ast.FuncDecl); ok && f.Name.Name != "main" {
					t.Errorf("%s: Example%s needs func %s beside it", dir, e.Name, f.Name.Name)
				}
			}
			if e.Output == "" {
				t.Errorf("%s: Example%s prints nothing that is compared", dir, e.Name)
			}
		}
	}
}

// No shell command in a page has a comment, because an interactive zsh passes it as arguments.
func TestCommandsCanBePastedIntoZsh(t *testing.T) {
	shellBlock := regexp.MustCompile("(?ms)^ *```(?:sh|bash|shell)\n.*?^ *```$|^ {4}go [^\n]*")
	comment := regexp.MustCompile(`(?m)^(?:.*[ \t])?#(?: .*)?$`)
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".md" {
			return err
		}
		for _, block := range shellBlock.FindAllString(readDoc(t, path), -1) {
			if strings.Contains(block, "\n#!") {
				continue // a script that the reader saves
			}
			for _, line := range comment.FindAllString(block, -1) {
				t.Errorf("%s: move the comment into a sentence: %s", path, line)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Whoever gets an error finds in docs/operations.md what to do about it, and nothing there that does not exist.
func TestErrorsAreExplained(t *testing.T) {
	_, index, ok := strings.Cut(readDoc(t, "docs/operations.md"), "\n## Errors\n")
	names := func(pattern, text string) map[string]bool {
		m := make(map[string]bool)
		for _, name := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
			m[name[1]] = true
		}
		return m
	}
	there := names(`(?m)^\t(Err\w+) +=`, readDoc(t, "errors.go"))
	var first strings.Builder // the first column
	for line := range strings.Lines(index) {
		if cells := strings.Split(line, "|"); len(cells) > 2 {
			first.WriteString(cells[1])
		}
	}
	explained := names("`(\\w+)`", first.String())
	if !ok || len(there) < 30 {
		t.Fatalf("the index is there: %v; %d errors", ok, len(there))
	}
	for name := range there {
		if !explained[name] {
			t.Errorf("%s is not explained", name)
		}
	}
	for name := range explained {
		if !there[name] {
			t.Errorf("%s is explained, and is no error", name)
		}
	}
}
