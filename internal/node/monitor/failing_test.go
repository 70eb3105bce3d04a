package monitor

import (
	"fmt"
	"testing"
	"time"
)

// Failing keeps a bounded number of elections and terms, and keeps slow failures for longer.
func TestFailingIsBounded(t *testing.T) {
	var f Failing
	now := time.Now()
	for i := range 1000 {
		f.Note(fmt.Sprint("/job/", i), false, FailedTerm{now, now})
		f.Note("/slow", false, FailedTerm{now.Add(-time.Hour), now})
	}
	if got := len(f.Recent(now, 1000)); got != maxCampaignPaths {
		t.Errorf("%d elections are kept, want %d", got, maxCampaignPaths)
	}
	if got := f.Recent(now.Add(4*time.Hour), 1000); len(got) != 1 || got[0].Terms != 1000 || len(got[0].Latest) != FailedTermsKept {
		t.Errorf("after four hours got %+v, want the last of the 1000 terms of /slow", got)
	}
	if got := f.Recent(now.Add(5*time.Hour), 1000); len(got) != 0 {
		t.Errorf("after five hours got %+v, want nothing", got)
	}
}
