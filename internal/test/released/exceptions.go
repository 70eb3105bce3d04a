package main

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
)

// exception leaves out declarations of released tests, and so all tests that use them.
type exception struct {
	commit string // or "*"
	name   string // pattern of path.Match, for the name of a declaration or the path of its file
	used   bool
}

type exceptionList []*exception

// parseExceptions reads paragraphs. Each has a reason in lines that begin with #, and then lines with
// a commit and names.
func parseExceptions(text string) (exceptionList, error) {
	var list exceptionList
	hasReason := false
	for i, line := range strings.Split(text, "\n") {
		words := strings.Fields(line)
		switch {
		case len(words) == 0:
			hasReason = false
		case strings.HasPrefix(line, "#"):
			hasReason = true
		case !hasReason:
			return nil, fmt.Errorf("exceptions.txt:%d: write the reason above this line", i+1)
		case len(words) < 2 || words[0] != "*" && !slices.Contains(releases, words[0]):
			return nil, fmt.Errorf("exceptions.txt:%d: want a released commit or *, and then names", i+1)
		default:
			for _, name := range words[1:] {
				list = append(list, &exception{commit: words[0], name: name})
			}
		}
	}
	return list, nil
}

// match reports whether the declaration called name in file is an exception.
func (l exceptionList) match(commit, file, name string) (found bool) {
	for _, e := range l {
		byName, _ := path.Match(e.name, name) // a bad pattern matches nothing, which checkAllUsed reports
		byFile, _ := path.Match(e.name, file)
		if (e.commit == "*" || e.commit == commit) && (byName || byFile) {
			e.used, found = true, true
		}
	}
	return found
}

func (l exceptionList) checkAllUsed() error {
	var errs []error
	for _, e := range l {
		if !e.used {
			errs = append(errs, fmt.Errorf("exceptions.txt: %s %s matches nothing", e.commit, e.name))
		}
	}
	return errors.Join(errs...)
}
