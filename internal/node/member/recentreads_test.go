package member

import (
	"fmt"
	"testing"
	"time"
)

// A member considers a key worth caching only if the key is read twice in quick succession without
// changing in between.
func TestRecentReadsDetectsRepeatsWithinBounds(t *testing.T) {
	f := newRecentReads()
	for _, tt := range []struct {
		path     string
		revision uint64
		at       time.Duration
		want     bool
	}{
		{"/a", 1, 0, true},
		{"/a", 1, time.Millisecond, false},
		{"/b", 1, time.Millisecond, true},
		{"/a", 2, 2 * time.Millisecond, true}, // the key has changed
		{"/a", 2, recentReadsWindow + time.Millisecond, false},
		{"/a", 2, 4 * recentReadsWindow, true},
	} {
		if got := f.isFirstRead(tt.path, tt.revision, tt.at); got != tt.want {
			t.Errorf("%s at revision %d after %v: %v", tt.path, tt.revision, tt.at, got)
		}
	}
	// The number of remembered reads is limited.
	for i := range 5 * recentReadsMax {
		f.isFirstRead(fmt.Sprint("/", i), 1, 4*recentReadsWindow)
	}
	if n := len(f.current) + len(f.previous); n > 2*recentReadsMax {
		t.Errorf("%d reads are remembered", n)
	}
}
