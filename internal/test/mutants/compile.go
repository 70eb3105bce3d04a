package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// compileAll checks that each mutant's package still compiles with the fault in it. It checks types
// in this process, which takes milliseconds for a mutant where the compiler takes seconds.
func compileAll(mutants []mutant) error {
	byDir := make(map[string][]mutant)
	for _, m := range mutants {
		dir := filepath.Dir(m.file)
		byDir[dir] = append(byDir[dir], m)
	}
	var errs []error
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		pkg, err := loadPackage(dir)
		if err != nil {
			return err
		}
		for _, m := range byDir[dir] {
			if err := pkg.checkTypes(m); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", m.name, err))
			}
		}
	}
	fmt.Printf("%d of %d mutants compile\n", len(mutants)-len(errs), len(mutants))
	return errors.Join(errs...)
}

// sourcePackage is a parsed package without its tests.
type sourcePackage struct {
	path    string
	fset    *token.FileSet
	files   map[string]*ast.File // by base name
	imports types.Importer
}

// loadPackage parses the package in dir, and has the go command compile what it imports.
func loadPackage(dir string) (*sourcePackage, error) {
	cmd := exec.Command("go", "list", "-deps", "-export", "-json=ImportPath,Export,GoFiles", ".")
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list in %s: %w", dir, err)
	}
	exports := make(map[string]string)
	type listing struct {
		ImportPath, Export string
		GoFiles            []string
	}
	var last listing // go list prints the package itself after all that it imports
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		last = listing{}
		if err := decoder.Decode(&last); err != nil {
			return nil, err
		}
		exports[last.ImportPath] = last.Export
	}
	pkg := &sourcePackage{path: last.ImportPath, fset: token.NewFileSet(), files: make(map[string]*ast.File)}
	pkg.imports = importer.ForCompiler(pkg.fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})
	for _, name := range last.GoFiles {
		pkg.files[name], err = parser.ParseFile(pkg.fset, filepath.Join(dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
	}
	return pkg, nil
}

// checkTypes returns the first error that the compiler would report for the package with m in it.
func (p *sourcePackage) checkTypes(m mutant) error {
	name := filepath.Base(m.file)
	if p.files[name] == nil {
		return fmt.Errorf("%s is not compiled on this system", m.file)
	}
	text, err := m.changed()
	if err != nil {
		return err
	}
	files := maps.Clone(p.files)
	files[name], err = parser.ParseFile(p.fset, m.file, text, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	config := types.Config{Importer: p.imports}
	_, err = config.Check(p.path, p.fset, slices.Collect(maps.Values(files)), nil)
	return err
}
