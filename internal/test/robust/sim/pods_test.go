package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestPods simulates cells as a StatefulSet runs them.
func TestPods(t *testing.T) {
	first := *firstSeed
	if first == 0 {
		first = uint64(time.Now().UnixNano()) % 1e9
	}
	sum, start, n := make(Tally), time.Now(), 0
	for ; n < *cells && (*budget == 0 || time.Since(start) < *budget); n++ {
		seed := first + uint64(n)
		var s *podSet
		ok := t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s = newPodSet(t, seed)
				s.simulate()
			})
		})
		if !ok && s != nil {
			path := filepath.Join(*artifacts, fmt.Sprintf("chubby-pods-%d.txt", seed))
			err := os.WriteFile(path, []byte(strings.Join(s.timeline, "\n")), 0o600)
			t.Errorf("what happened is in %s (%v)\nagain: go -C internal/test/robust test ./sim -run 'TestPods$' -cells 1 -seed %d",
				path, err, seed)
		}
		for k, v := range s.tally {
			sum[k] += v
		}
	}
	t.Logf("%d cells from seed %d on in %v: %v", n, first, time.Since(start).Round(time.Millisecond), sum)
	if n < 100 {
		return
	}
	for _, k := range append([]string{"parallel start", "ordered start", "volume lost while founding", "stranger while founding", "removed disk"}, accidentNames()...) {
		if sum[k] == 0 {
			t.Errorf("no %q in %d cells: they do not show what they are to show", k, n)
		}
	}
}

func accidentNames() (names []string) {
	for _, a := range accidents {
		names = append(names, a.name)
	}
	return names
}
