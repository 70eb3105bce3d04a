package docs

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// readChangesSection returns the section of upgrading.md that says how to change each setting.
func readChangesSection(t *testing.T) string {
	t.Helper()
	_, section, found := strings.Cut(read(t, "upgrading.md"), "\n## Changing a running cell\n")
	if !found {
		t.Fatal(`upgrading.md has no section "Changing a running cell"`)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	return section
}

// The tables of upgrading.md list every field of Options but Hooks exactly once, and nothing else.
func TestEveryOptionIsInOneGroupOfChanges(t *testing.T) {
	groups := strings.Split(readChangesSection(t), "\n### Settings that ")[1:]
	if len(groups) != 3 {
		t.Fatalf("upgrading.md has %d groups, want 3", len(groups))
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
			t.Errorf("upgrading.md lists Options.%s %d times, want once", field.Name, listed[field.Name])
		}
		delete(listed, field.Name)
	}
	for name := range listed {
		t.Errorf("upgrading.md lists %s, which is not an option", name)
	}
}

// The section stays short enough to be read before each change.
func TestChangesSectionIsShort(t *testing.T) {
	const budget = 800
	if words := len(strings.Fields(readChangesSection(t))); words > budget {
		t.Errorf("the section has %d words, want at most %d: move steps to the page about their subject", words, budget)
	}
}
