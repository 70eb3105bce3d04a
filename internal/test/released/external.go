package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// innerTestsDir matches the directories whose tests are inside their package, although many use only its API.
var innerTestsDir = regexp.MustCompile(`^contrib/witness(/[a-z0-9]*witness[a-z]*)?$`)

// unexportedPrefix marks the names that a test can reach only from inside its package.
const unexportedPrefix = "unexported_"

// externalizeTests turns the tests inside the packages of innerTestsDir into external tests. all has
// the files of a commit by their paths.
func externalizeTests(all map[string][]byte) error {
	packages := make(map[string][]string)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if dir := path.Dir(name); innerTestsDir.MatchString(dir) && strings.HasSuffix(name, ".go") && !externalTest.Match(all[name]) {
			packages[dir] = append(packages[dir], name)
		}
	}
	for dir, names := range packages {
		fset := token.NewFileSet()
		var files []*ast.File
		for _, name := range names {
			f, err := parser.ParseFile(fset, name, all[name], parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			files = append(files, f)
		}
		// Without an importer the check fails, but it still finds the package's own names.
		info := &types.Info{Uses: make(map[*ast.Ident]types.Object)}
		pkg, _ := (&types.Config{Error: func(error) {}}).Check(dir, fset, files, info)
		for i, name := range names {
			if strings.HasSuffix(name, "_test.go") {
				all[name] = externalize(all[name], files[i], fset, pkg, info)
			}
		}
	}
	return nil
}

// externalize returns the text of a test file with an import of its package. It qualifies that package's
// exported names, and marks its other names with unexportedPrefix. All lines keep their numbers.
func externalize(text []byte, f *ast.File, fset *token.FileSet, pkg *types.Package, info *types.Info) []byte {
	var out []byte
	copied := 0
	insert := func(at token.Pos, addition string) {
		offset := fset.Position(at).Offset
		out, copied = append(append(out, text[copied:offset]...), addition...), offset
	}
	insert(f.Name.End(), fmt.Sprintf("_test; import tested %q", module+"/"+pkg.Path()))
	ast.Inspect(f, func(n ast.Node) bool {
		id, _ := n.(*ast.Ident)
		switch o := info.Uses[id]; {
		case o == nil || o.Pkg() != pkg || strings.HasSuffix(fset.Position(o.Pos()).Filename, "_test.go"):
		case !o.Exported():
			insert(id.Pos(), unexportedPrefix)
		case o.Parent() == pkg.Scope():
			insert(id.Pos(), "tested.")
		}
		return true
	})
	return append(out, text[copied:]...)
}
