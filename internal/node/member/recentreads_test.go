package member

import (
	"fmt"
	"testing"
	"time"
)

func TestRecentReads(t *testing.T) {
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
		{"/a", 2, 2 * time.Millisecond, true}, // it has changed
		{"/a", 2, recentReadsTime + time.Millisecond, false},
		{"/a", 2, 4 * recentReadsTime, true},
	} {
		if got := f.first(tt.path, tt.revision, tt.at); got != tt.want {
			t.Errorf("%s at revision %d after %v: %v", tt.path, tt.revision, tt.at, got)
		}
	}
	for i := range 5 * recentReadsMax {
		f.first(fmt.Sprint("/", i), 1, 4*recentReadsTime)
	}
	if n := len(f.now) + len(f.was); n > 2*recentReadsMax {
		t.Errorf("%d reads are remembered", n)
	}
}
