package contracts

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// codeBlock matches the indented lines of a doc comment.
var codeBlock = regexp.MustCompile(`(?m)(^//\t.*\n)+`)

// The tests of this package run the very lines that the documentation shows.
func TestDocumentedLinesAreTheTestedLines(t *testing.T) {
	read := func(file string) string {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(string(text), "\r\n", "\n")
	}
	squeeze := func(code string) string { return strings.Join(strings.Fields(code), " ") }
	toCode := strings.NewReplacer("//\t", "", "{ ... }", "{ t.Error(err) }")
	for source, test := range map[string]string{"watcher.go": "casbin_test.go", "locker.go": "gocron_test.go"} {
		blocks := codeBlock.FindAllString(read("../../../recipes/"+source), -1)
		if len(blocks) == 0 {
			t.Errorf("recipes/%s shows no code", source)
		}
		for _, block := range blocks {
			if !strings.Contains(squeeze(read(test)), squeeze(toCode.Replace(block))) {
				t.Errorf("%s does not run these lines of recipes/%s:\n%s", test, source, block)
			}
		}
	}
}
