package main

import (
	"crypto/sha256"
	"go/ast"
	"go/printer"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// selection chooses the tests to run, in one release after the other.
type selection struct {
	wanted     *regexp.Regexp
	exceptions exceptionList
	seen       map[fingerprint]bool // tests that were chosen before
	counts
}

// counts say what became of the tests of one release.
type counts struct{ kept, repeated, internal, excepted int }

// fingerprint stands for the code of a test and of all that it uses, without comments.
type fingerprint [sha256.Size]byte

var testName = regexp.MustCompile(`^(Test|Example|Fuzz)($|[^a-z])`)

// prune returns the files of a package with only the chosen tests and what they use, or nil if it
// chooses none.
func (c *selection) prune(commit string, texts map[string][]byte, hidden []string) (map[string][]byte, error) {
	s, err := parseSource(texts, hidden)
	if err != nil {
		return nil, err
	}
	internal := s.findUsers(func(p *part) bool { return p.internal })
	unusable := s.findUsers(func(p *part) bool {
		excepted := func(name string) bool { return c.exceptions.match(commit, p.file, name) }
		return slices.ContainsFunc(p.names, excepted) || p.internal
	})
	kept := make(map[*part]bool)
	for _, p := range s.parts {
		f, ok := p.node.(*ast.FuncDecl)
		if !ok || f.Recv != nil || f.Name.Name == "TestMain" || !testName.MatchString(f.Name.Name) || !c.wanted.MatchString(f.Name.Name) {
			continue
		}
		needed := make(map[*part]bool)
		s.collect(p, unusable, needed)
		switch id := s.fingerprint(needed); {
		case internal[p]:
			c.internal++
		case unusable[p]:
			c.excepted++
		case c.seen[id]:
			c.repeated++
		default:
			c.kept++
			c.seen[id] = true
			maps.Copy(kept, needed)
		}
	}
	if len(kept) == 0 {
		return nil, nil
	}
	for _, name := range []string{"TestMain", "init", "main", "_"} {
		for _, p := range s.byName[name] {
			s.collect(p, unusable, kept)
		}
	}
	s.keepOnly(kept)
	return s.texts, nil
}

// findUsers returns the parts for which marked is true, and those that use them, also indirectly.
func (s *source) findUsers(marked func(*part) bool) map[*part]bool {
	found := make(map[*part]bool)
	isFound := func(name string) bool {
		return slices.ContainsFunc(s.byName[name], func(p *part) bool { return found[p] })
	}
	for grown := true; grown; {
		grown = false
		for _, p := range s.parts {
			if !found[p] && (marked(p) || slices.ContainsFunc(p.uses, isFound)) {
				found[p], grown = true, true
			}
		}
	}
	return found
}

// collect adds p and all that it uses to into, except what is unusable.
func (s *source) collect(p *part, unusable, into map[*part]bool) {
	if into[p] || unusable[p] {
		return
	}
	into[p] = true
	for _, row := range p.rows {
		s.collect(row, unusable, into)
	}
	for _, name := range p.uses {
		for _, used := range s.byName[name] {
			s.collect(used, unusable, into)
		}
	}
}

func (s *source) fingerprint(parts map[*part]bool) fingerprint {
	var code []string
	for p := range parts {
		var b strings.Builder
		_ = printer.Fprint(&b, s.fset, p.node) // a Builder takes everything
		if len(p.names) > 0 && strings.HasPrefix(p.names[0], "Example") {
			b.Write(s.text(p.file, p.node)) // its expected output is a comment
		}
		code = append(code, strings.Join(strings.Fields(b.String()), " "))
	}
	slices.Sort(code)
	return sha256.Sum256([]byte(strings.Join(code, "\n")))
}
