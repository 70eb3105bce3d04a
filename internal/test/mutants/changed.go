package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// listChangedFiles returns the files that have changed since a commit, the latest change first. A
// file may be listed more than once.
func listChangedFiles(commit string) ([]string, error) {
	var files []string
	for _, args := range [][]string{
		{"diff", "--name-only", "HEAD"},
		{"log", "--name-only", "--format=", commit + "..HEAD", "--"},
	} {
		cmd := exec.Command("git", args...)
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("git %s: %w", args[0], err)
		}
		files = append(files, strings.Fields(string(out))...)
	}
	return files, nil
}

// orderByFiles returns the mutants of these files. It takes one mutant of each file in turn, so
// that a run that stops early has covered many files. It starts with each file's last mutant, which
// is the newest.
func orderByFiles(all []mutant, files []string) (ordered []mutant) {
	byFile := make(map[string][]mutant)
	for _, m := range slices.Backward(all) {
		file := filepath.ToSlash(m.file)
		byFile[file] = append(byFile[file], m)
	}
	var queues [][]mutant
	for _, file := range files {
		if len(byFile[file]) > 0 {
			queues = append(queues, byFile[file])
			delete(byFile, file)
		}
	}
	for ; len(queues) > 0; queues = queues[1:] {
		ordered = append(ordered, queues[0][0])
		if rest := queues[0][1:]; len(rest) > 0 {
			queues = append(queues, rest)
		}
	}
	return ordered
}
