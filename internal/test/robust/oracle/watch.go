package oracle

import (
	"fmt"
	"slices"
	"strings"
)

// Change lists, in order, the changes that one revision made within the scope of a watch.
type Change struct {
	Revision uint64
	What     string
}

// Watch records the events that one watch received until it stopped.
type Watch struct {
	Who     string
	From    uint64 // the watch must report every change from this revision on
	Changes []Change
}

// Watches is O6: watches of the same path report the same changes for the revisions that both
// cover. They report changes in order and only once, and miss no acknowledged write. written maps a
// revision to a path or another substring of What.
func Watches(list []Watch, written map[uint64]string) (wrong []string) {
	all := make(map[uint64]string)
	for _, w := range list {
		for i, c := range w.Changes {
			if c.Revision < w.From || i > 0 && c.Revision <= w.Changes[i-1].Revision {
				wrong = append(wrong, fmt.Sprintf("O6: %s, from %d, is told of revision %d out of order: %s", w.Who, w.From, c.Revision, c.What))
			}
			if known, ok := all[c.Revision]; ok && known != c.What {
				wrong = append(wrong, fmt.Sprintf("O6: %s is told %q of revision %d, another one %q", w.Who, c.What, c.Revision, known))
			}
			all[c.Revision] = c.What
		}
	}
	for revision, path := range written {
		if what, ok := all[revision]; !ok {
			all[revision] = path
		} else if !strings.Contains(what, path) {
			wrong = append(wrong, fmt.Sprintf("O6: revision %d wrote %s, and watches are told %q", revision, path, what))
		}
	}
	var revisions []uint64
	for r := range all {
		revisions = append(revisions, r)
	}
	slices.Sort(revisions)
	for _, w := range list {
		if len(w.Changes) == 0 {
			continue
		}
		told := make(map[uint64]bool, len(w.Changes))
		for _, c := range w.Changes {
			told[c.Revision] = true
		}
		last := w.Changes[len(w.Changes)-1].Revision
		i, _ := slices.BinarySearch(revisions, w.From)
		for ; i < len(revisions) && revisions[i] <= last; i++ {
			if r := revisions[i]; !told[r] {
				wrong = append(wrong, fmt.Sprintf("O6: %s, told of %d to %d, misses %d: %s", w.Who, w.From, last, r, all[r]))
			}
		}
	}
	return wrong
}
