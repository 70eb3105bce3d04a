package docs

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// Every alert rule identifies a cell by the same list of labels, so that no rule mixes two cells
// and the command in monitoring.md changes all rules.
func TestAlertRulesIdentifyCellsBySameLabels(t *testing.T) {
	const labels = "(cell, namespace, cluster"
	rules, err := os.ReadFile("alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	clauses := regexp.MustCompile(`\b(by|on) ?\([^)]*\)`).FindAllString(string(rules), -1)
	if len(clauses) == 0 {
		t.Fatal("no rule groups by labels")
	}
	for _, clause := range clauses {
		if !strings.Contains(clause, labels) {
			t.Errorf("a rule has %q, want its labels to begin with %q", clause, labels)
		}
	}
}
