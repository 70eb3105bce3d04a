package manual

import (
	"regexp"
	"strings"
	"testing"
)

// path has the pages that take a reader from the README to production, with a mirror and a secret.
var path = []string{
	"README.md", "docs/tutorial.md", "docs/how-it-works.md", "docs/guide.md",
	"docs/caveats.md", "docs/fencing.md", "docs/mirror.md", "docs/deploy.md",
}

// The path and the runbook stay short enough to be read in one sitting.
func TestPathAndRunbookAreShort(t *testing.T) {
	for budget, pages := range map[int][]string{10_000: path, 5_500: {"docs/operations.md"}} {
		words := 0
		for _, page := range pages {
			words += len(strings.Fields(readDoc(t, page)))
		}
		if words > budget {
			t.Errorf("%q have %d words, want at most %d: move a topic to another page", pages, words, budget)
		}
	}
	if caveats := strings.Count(readDoc(t, "docs/caveats.md"), "\n- "); caveats > 25 {
		t.Errorf("there are %d caveats, want at most 25", caveats)
	}
}

// The path names the other setups only in the table that chooses a setup, and in links to their pages.
func TestPathNeedsNoOtherSetup(t *testing.T) {
	link := regexp.MustCompile(`\[[^\]]*\]\([^)]*\)`)
	other := regexp.MustCompile(`\b(Join|JoinOnly|Expect|Peers|Dir|Witness)` + "`" + `|CHUBBY_(JOIN|EXPECT|PEERS|DIR|WITNESS)|\b(a|the) witness\b`)
	for _, page := range path {
		text, _, _ := strings.Cut(readDoc(t, page), "\n## Choose a setup\n")
		for line := range strings.Lines(link.ReplaceAllString(text, "")) {
			if name := other.FindString(line); name != "" {
				t.Errorf("%s names %q; move this to the page of that setup: %s", page, name, line)
			}
		}
	}
}

// The runbook keeps the headings to which the alerts.yml of any release links, because users have loaded those rules.
func TestReleasedAlertsLeadToRunbook(t *testing.T) {
	runbook := readDoc(t, "docs/operations.md")
	for _, heading := range []string{
		"Start with the status", "Alerts that page", "Alerts that can wait until the morning", "One member is down",
		"No work gets done", "Leaders keep failing", "A stuck leader", "A full disk or a limit", "The cell has paused",
		"The mirror is behind", "Two cells, or a new cell", "Calls keep timing out", "Slow nodes and bad networks",
	} {
		if !strings.Contains(runbook, "# "+heading+"\n") {
			t.Errorf("docs/operations.md has no heading %q", heading)
		}
	}
}
