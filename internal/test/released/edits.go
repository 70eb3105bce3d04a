package main

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"
)

// edit changes released tests as the changelog tells users to change their programs. The tests can
// then still run, and they check that the changelog's step is enough.
type edit struct {
	files       string // a pattern of path.Match, for the path of a file or its base name
	old         *regexp.Regexp
	replacement string // as for Regexp.Expand
	used        bool   // the edit has changed a file
}

type editList []*edit

// parseEdits parses edits.txt, in which each line has the form "FILES REGEXP => REPLACEMENT".
func parseEdits(text string) (editList, error) {
	lines, err := splitJustifiedLines(text)
	if err != nil {
		return nil, fmt.Errorf("edits.txt: %w", err)
	}
	var list editList
	for _, line := range lines {
		files, rule, _ := strings.Cut(line, " ")
		expr, replacement, ok := strings.Cut(rule, " =>")
		if !ok {
			return nil, fmt.Errorf("edits.txt: %q is not FILES REGEXP => REPLACEMENT", line)
		}
		old, err := regexp.Compile(expr)
		if err != nil {
			return nil, fmt.Errorf("edits.txt: %w", err)
		}
		list = append(list, &edit{files: files, old: old, replacement: strings.TrimSpace(replacement)})
	}
	return list, nil
}

// apply returns the text of file after all edits, in their order. It marks the edits that match as
// used.
func (l editList) apply(file string, text []byte) []byte {
	for _, e := range l {
		byPath, _ := path.Match(e.files, file) // a bad pattern matches nothing, which checkAllUsed reports
		byBase, _ := path.Match(e.files, path.Base(file))
		if (byPath || byBase) && e.old.Match(text) {
			text, e.used = e.old.ReplaceAll(text, []byte(e.replacement)), true
		}
	}
	return text
}

func (l editList) checkAllUsed() error {
	var errs []error
	for _, e := range l {
		if !e.used {
			errs = append(errs, fmt.Errorf("edits.txt: %s matches nothing in %s", e.old, e.files))
		}
	}
	return errors.Join(errs...)
}
