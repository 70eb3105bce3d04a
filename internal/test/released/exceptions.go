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
	commit string // a released commit, or "*" for all of them
	name   string // a pattern of path.Match, for the name of a declaration or the path of its file
	used   bool   // the exception has matched a declaration
}

type exceptionList []*exception

// parseExceptions parses exceptions.txt. Each paragraph begins with a reason, in lines that start
// with #. Each further line has a commit and names.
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

// match reports whether the declaration called name in file is an exception. It marks the matching
// exceptions as used.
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
