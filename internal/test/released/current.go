package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
)

// findCurrentTests returns the fingerprints of the tests in HEAD. go test runs those, so their
// copies in a release need not run as well.
//
// It returns none if equal fingerprints may hide a difference: if the checkout differs from HEAD,
// or if test data or the examples' shared packages have changed since release. A fingerprint
// covers only the code in the test's own package. Added files do not count, because they hide nothing.
// Neither do the READMEs and wire.txt, which no test of the public API reads.
func findCurrentTests(release string) (map[fingerprint]bool, error) {
	s := &selection{wanted: regexp.MustCompile(""), seen: make(map[fingerprint]bool)}
	for _, args := range [][]string{
		{"HEAD"},
		{"--no-renames", "--diff-filter=a", release, "--", "*testdata/*", "examples/internal", ":!*README.md", ":!*/wire.txt"},
	} {
		cmd := exec.Command("git", append([]string{"diff", "--name-only"}, args...)...)
		cmd.Stderr = os.Stderr
		files, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("%v: %w", cmd, err)
		}
		if len(files) > 0 {
			fmt.Printf("unchanged tests run too, because these files have changed:\n%s", files)
			return s.seen, nil
		}
	}
	_, err := selectFiles("HEAD", s)
	return s.seen, err
}
