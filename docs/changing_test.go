package docs

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// The tables of changing.md list every field of Options but Hooks exactly once, and nothing else.
func TestEveryOptionIsInOneGroupOfChanges(t *testing.T) {
	groups := strings.Split(read(t, "changing.md"), "\n## Settings that ")[1:]
	if len(groups) != 3 {
		t.Fatalf("changing.md has %d groups, want 3", len(groups))
	}
	listed := make(map[string]int)
	for _, column := range regexp.MustCompile("(?m)^\\| `[^|]*").FindAllString(strings.Join(groups, "\n"), -1) {
		for _, name := range regexp.MustCompile(`\w+`).FindAllString(column, -1) {
			listed[name]++
		}
	}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[chubby.Options]()) {
		if !field.IsExported() || field.Name == "Hooks" {
			continue
		}
		if listed[field.Name] != 1 {
			t.Errorf("changing.md lists Options.%s %d times, want once", field.Name, listed[field.Name])
		}
		delete(listed, field.Name)
	}
	for name := range listed {
		t.Errorf("changing.md lists %s, which is not an option", name)
	}
}

// The page stays short enough to be read before each change.
func TestChangingPageIsShort(t *testing.T) {
	const budget = 800
	if words := len(strings.Fields(read(t, "changing.md"))); words > budget {
		t.Errorf("changing.md has %d words, want at most %d: move steps to the page about their subject", words, budget)
	}
}
