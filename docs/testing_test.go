package docs

import (
	"regexp"
	"strings"
	"testing"
)

// The page "Test your service" shows the whole of a test that runs, word for word.
func TestTestingPageShowsTheBillingTest(t *testing.T) {
	_, want, _ := strings.Cut(read(t, "../chubbytest/billing_test.go"), "\n)\n\n")
	var shown []string
	for _, m := range regexp.MustCompile("(?ms)^```go\n(.*?)^```$").FindAllStringSubmatch(read(t, "testing.md"), -1) {
		shown = append(shown, m[1])
	}
	if want == "" || strings.Join(shown, "\n") != want {
		t.Error("testing.md has other code than chubbytest/billing_test.go")
	}
}
