package main

import (
	"bytes"
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
)

// source is the code of one package, cut into the parts that can be left out.
type source struct {
	fset   *token.FileSet
	texts  map[string][]byte // the contents of the files by name; erase changes them
	files  map[string]*ast.File
	parts  []*part
	byName map[string][]*part // the parts that declare each name; a type's name also has its methods
}

// part is a top-level declaration, or a row of a table in a top-level variable.
type part struct {
	node     ast.Node
	file     string
	names    []string // the declared names; a method has its type's name, and a row has none
	rows     []*part  // the rows of a table; each row can be left out by itself
	uses     []string // the top-level names that the part refers to
	imports  []string // the names of the packages that the part refers to
	internal bool     // the part uses something that is not public API
}

// parseSource cuts the files into parts. hidden are names that the library has only in its own
// tests.
func parseSource(texts map[string][]byte, hidden []string) (*source, error) {
	s := &source{
		fset:   token.NewFileSet(),
		texts:  make(map[string][]byte),
		files:  make(map[string]*ast.File),
		byName: make(map[string][]*part),
	}
	names := slices.Sorted(maps.Keys(texts))
	var files []*ast.File
	for _, name := range names {
		// The copies cannot import package slow, so they run all their tests and seeds.
		text := bytes.ReplaceAll(texts[name], []byte("slow.Enabled()"), []byte("true"))
		text = bytes.ReplaceAll(text, []byte("slow.SkipUnlessEnabled(t)"), nil)
		f, err := parser.ParseFile(s.fset, name, text, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		s.texts[name], s.files[name] = text, f
		files = append(files, f)
	}
	// Without an importer the check fails, but it still tells local names from top-level ones.
	info := &types.Info{Uses: make(map[*ast.Ident]types.Object), Defs: make(map[*ast.Ident]types.Object)}
	pkg, _ := (&types.Config{Error: func(error) {}}).Check("", s.fset, files, info)
	isLocal := func(id *ast.Ident) bool {
		o := cmp.Or(info.Uses[id], info.Defs[id])
		_, imported := o.(*types.PkgName)
		return o != nil && !imported && o.Parent() != pkg.Scope()
	}
	for _, name := range names {
		for _, d := range s.files[name].Decls {
			if g, ok := d.(*ast.GenDecl); ok && g.Tok == token.IMPORT {
				continue
			}
			p := &part{node: d, file: name, names: declaredNames(d)}
			for _, row := range tableRows(d) {
				p.rows = append(p.rows, &part{node: row, file: name})
			}
			for _, n := range p.names {
				s.byName[n] = append(s.byName[n], p)
			}
			s.parts = append(append(s.parts, p), p.rows...)
		}
	}
	for _, p := range s.parts {
		s.findUses(p, hidden, isLocal)
	}
	return s, nil
}

func declaredNames(d ast.Decl) (names []string) {
	if f, ok := d.(*ast.FuncDecl); ok && f.Recv != nil {
		receiver, _, _ := strings.Cut(types.ExprString(f.Recv.List[0].Type), "[")
		return []string{strings.TrimPrefix(receiver, "*")}
	} else if ok {
		return []string{f.Name.Name}
	}
	for _, spec := range d.(*ast.GenDecl).Specs {
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			names = append(names, spec.Name.Name)
		case *ast.ValueSpec:
			for _, id := range spec.Names {
				names = append(names, id.Name)
			}
		}
	}
	return names
}

// tableRows returns the elements of a declaration like "var name = []T{...}".
func tableRows(d ast.Decl) []ast.Expr {
	g, ok := d.(*ast.GenDecl)
	if !ok || g.Tok != token.VAR || len(g.Specs) != 1 || len(g.Specs[0].(*ast.ValueSpec).Values) != 1 {
		return nil
	}
	literal, ok := g.Specs[0].(*ast.ValueSpec).Values[0].(*ast.CompositeLit)
	if !ok {
		return nil
	}
	if _, ok := literal.Type.(*ast.ArrayType); !ok {
		return nil
	}
	return literal.Elts
}

// findUses records the names and packages that p refers to. It skips p's rows, which are parts of
// their own.
func (s *source) findUses(p *part, hidden []string, isLocal func(*ast.Ident) bool) {
	imports := make(map[string]string)
	for _, spec := range s.files[p.file].Imports {
		imports[importName(spec)] = importPath(spec)
	}
	var visit func(ast.Node) bool
	visit = func(n ast.Node) bool {
		if slices.ContainsFunc(p.rows, func(row *part) bool { return row.node == n }) {
			return false
		}
		switch n := n.(type) {
		case *ast.SelectorExpr:
			p.internal = p.internal || n.Sel.Name == "Hooks" // Options.Hooks is exported, but not promised
			p.internal = p.internal || strings.HasPrefix(n.Sel.Name, unexportedPrefix)
			if id, ok := n.X.(*ast.Ident); ok && imports[id.Name] != "" && !isLocal(id) {
				p.imports = append(p.imports, id.Name)
				dir, isOwn := strings.CutPrefix(imports[id.Name], module)
				p.internal = p.internal || isOwn && (strings.Contains(dir, "/internal/") || slices.Contains(hidden, n.Sel.Name))
			}
			ast.Inspect(n.X, visit)
			return false
		case *ast.Ident:
			p.internal = p.internal || strings.HasPrefix(n.Name, unexportedPrefix)
			if n.Name != "_" && s.byName[n.Name] != nil && !isLocal(n) {
				p.uses = append(p.uses, n.Name)
			}
		}
		return true
	}
	ast.Inspect(p.node, visit)
}

func importPath(spec *ast.ImportSpec) string {
	p, _ := strconv.Unquote(spec.Path.Value) // the parser has checked the literal
	return p
}

func importName(spec *ast.ImportSpec) string {
	if spec.Name != nil {
		return spec.Name.Name
	}
	return strings.TrimPrefix(path.Base(strings.TrimSuffix(importPath(spec), "/v2")), "go-")
}

// text returns the bytes of n in file. The result shares its memory with s.texts.
func (s *source) text(file string, n ast.Node) []byte {
	return s.texts[file][s.fset.Position(n.Pos()).Offset:s.fset.Position(n.End()).Offset]
}

// erase overwrites n, and a comma after it, with blanks. Lines keep the numbers that they have in
// the release.
func (s *source) erase(file string, n ast.Node) {
	text := s.text(file, n)
	if bytes.HasPrefix(s.texts[file][s.fset.Position(n.End()).Offset:], []byte(",")) {
		text = text[:len(text)+1]
	}
	for i, c := range text {
		if c != '\n' {
			text[i] = ' '
		}
	}
}

// keepOnly erases the parts that are not in kept, and the imports that no kept part uses.
func (s *source) keepOnly(kept map[*part]bool) {
	used := make(map[[2]string]bool)
	for _, p := range s.parts {
		if !kept[p] {
			s.erase(p.file, p.node)
			continue
		}
		for _, name := range p.imports {
			used[[2]string{p.file, name}] = true
		}
	}
	for file, f := range s.files {
		for _, d := range f.Decls {
			g, ok := d.(*ast.GenDecl)
			if !ok || g.Tok != token.IMPORT {
				continue
			}
			for _, spec := range g.Specs {
				switch name := importName(spec.(*ast.ImportSpec)); {
				case name == "_" || used[[2]string{file, name}]:
				case g.Lparen.IsValid():
					s.erase(file, spec)
				default:
					s.erase(file, g)
				}
			}
		}
	}
}
