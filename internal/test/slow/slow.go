// Package slow marks the tests that a plain "go test ./..." leaves out, so that it stays quick: long
// random histories, exhaustive searches, and the longest runs of real processes. The step "test" of
// .ci/run runs them all.
package slow

import (
	"flag"
	"os"
	"testing"
)

// Variable is the environment variable that enables the slow tests if it is not empty.
const Variable = "CHUBBYTEST_SLOW"

// Enabled reports whether Variable is set or -run has selected the tests. If not, a test with many
// seeds or combinations runs only some of them.
func Enabled() bool {
	return os.Getenv(Variable) != "" || flag.Lookup("test.run").Value.String() != ""
}

// SkipUnlessEnabled skips the test unless Variable is set or -run has selected the test.
func SkipUnlessEnabled(t *testing.T) {
	t.Helper()
	if !Enabled() {
		t.Skip("slow: set " + Variable + "=1, or select it with -run")
	}
}
