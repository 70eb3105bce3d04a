package chubbycmd

import (
	"strings"
	"testing"
	"time"
)

// The list of commands ends with the manual's URL.
func TestHelpEndsWithManualURL(t *testing.T) {
	if _, out, _ := typed(t, "", "help"); !strings.HasSuffix(out, manualFooter) {
		t.Errorf("got\n%s\nwant it to end with %q", out, manualFooter)
	}
}

// Only a text output of doctor that cites a page ends with the manual's URL.
func TestDoctorGivesManualURLWithCitedPage(t *testing.T) {
	withFleet(t, func(f *fleet) {
		waiting, working := f.add(1, asReplica), f.add(1)
		time.Sleep(10 * time.Second)
		for _, c := range []struct {
			pods          []*pod
			line          string
			cites, hasURL bool
		}{
			{waiting, "doctor", true, true},
			{waiting, "doctor --json", true, false},
			{working, "doctor", false, false},
		} {
			_, out, _ := f.runAgainst(c.pods, "", strings.Fields(c.line)...)
			text, hasURL := strings.CutSuffix(out, manualFooter)
			if hasURL != c.hasURL || strings.Contains(text, "docs/") != c.cites {
				f.t.Errorf("%s prints\n%s\nwant a page: %t, and the URL: %t", c.line, out, c.cites, c.hasURL)
			}
		}
	})
}

// The help says that exit code 3 can have a local cause, and that only --json gives each leader's value one line.
func TestHelpNamesLimitsForScripts(t *testing.T) {
	runScript(t, []scriptLine{
		{"help", exitDone, "or a local file cannot be read"},
		{"help leader", exitDone, "can contain newlines, so use --json"},
	})
}
