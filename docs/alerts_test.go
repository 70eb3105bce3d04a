package docs

import (
	"regexp"
	"strings"
	"testing"
)

// Every alert rule and every query of the dashboard identifies a cell by the same list of labels, so
// that none mixes two cells and the command in monitoring.md changes them all.
func TestAlertRulesIdentifyCellsBySameLabels(t *testing.T) {
	const labels = "(cell, namespace, cluster"
	clauses := regexp.MustCompile(`\b(by|on) ?\([^)]*\)`).FindAllString(read(t, "alerts.yml")+read(t, "dashboard.json"), -1)
	if len(clauses) == 0 {
		t.Fatal("no rule groups by labels")
	}
	for _, clause := range clauses {
		if !strings.Contains(clause, labels) {
			t.Errorf("a rule has %q, want its labels to begin with %q", clause, labels)
		}
	}
}

// readAlertRules returns the text of each rule in alerts.yml, by the alert's name.
func readAlertRules(t *testing.T) map[string]string {
	t.Helper()
	rules := make(map[string]string)
	for _, rule := range strings.Split(read(t, "alerts.yml"), "- alert: ")[1:] {
		name, text, _ := strings.Cut(rule, "\n")
		rules[name] = text
	}
	if len(rules) == 0 {
		t.Fatal("alerts.yml has no rules; has its form changed?")
	}
	return rules
}

// Each alert's runbook_url leads to the section of operations.md that the alert's row recommends, or
// to the row's own section if the row has the fix.
func TestAlertsLinkToTheirRunbookSections(t *testing.T) {
	const page = "https://github.com/chubbygo/chubby/blob/main/docs/operations.md#"
	row := regexp.MustCompile("^\\| `(Chubby\\w+)` \\|([^|]*)\\|$")
	link := regexp.MustCompile(`\]\(#([^)]*)\)`)
	punctuation := regexp.MustCompile(`[^\w -]`)
	anchors, wanted, section := make(map[string]bool), make(map[string]string), ""
	for _, line := range strings.Split(read(t, "operations.md"), "\n") {
		if strings.HasPrefix(line, "#") {
			heading := punctuation.ReplaceAllString(strings.TrimLeft(line, "# "), "")
			section = strings.ReplaceAll(strings.ToLower(heading), " ", "-")
			anchors[section] = true
		} else if m := row.FindStringSubmatch(line); m != nil {
			wanted[m[1]] = section
			if to := link.FindStringSubmatch(m[2]); to != nil {
				wanted[m[1]] = to[1]
			}
		}
	}
	for name, rule := range readAlertRules(t) {
		switch anchor := wanted[name]; {
		case anchor == "":
			t.Errorf("operations.md has no row for %s", name)
		case !anchors[anchor]:
			t.Errorf("the row of %s leads to #%s, which is no heading", name, anchor)
		case !strings.Contains(rule, "runbook_url: "+page+anchor+"\n"):
			t.Errorf("%s lacks runbook_url: %s", name, page+anchor)
		}
	}
}

// The rule test with samples that are 2 minutes apart expects every alert that pages.
func TestEveryPagingAlertIsTestedWithSlowScrapes(t *testing.T) {
	_, test, _ := strings.Cut(read(t, "alerts_test.yml"), "- name: every alert that pages fires")
	test, _, _ = strings.Cut(test, "\n- name: ")
	for name, rule := range readAlertRules(t) {
		if strings.Contains(rule, "{severity: page}") && !strings.Contains(test, `{alertname="`+name+`"}`) {
			t.Errorf("alerts_test.yml does not check that %s fires with samples that are 2 minutes apart", name)
		}
	}
}

// The alerts that monitoring.md names, as in its inhibit rule, exist.
func TestAlertsInMonitoringPageExist(t *testing.T) {
	rules := readAlertRules(t)
	for _, name := range regexp.MustCompile(`\bChubby[A-Z]\w+`).FindAllString(read(t, "monitoring.md"), -1) {
		if rules[name] == "" {
			t.Errorf("monitoring.md names %s, which is not in alerts.yml", name)
		}
	}
}

// No alert advises an eviction, because the lock may have moved to a healthy holder by the time
// somebody reads the alert.
func TestNoAlertAdvisesEviction(t *testing.T) {
	for name, rule := range readAlertRules(t) {
		if strings.Contains(rule, "chubby evict") {
			t.Errorf("%s advises chubby evict", name)
		}
	}
}
