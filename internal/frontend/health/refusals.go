package health

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/chubbygo/chubby"
)

// Refusal says what a node refuses, and why. With the leader it is what the cell refuses.
func Refusal(n *chubby.Status, r chubby.Refusal) string {
	why := fmt.Sprintf("there are %d, and Limits.%s is %d", r.Has, Plain(r.Limit), r.Most)
	switch r.Limit {
	case minFreeDisk:
		why = fmt.Sprintf("the disk of %s has %s left, and Limits.MinFreeDisk is %s", Plain(n.ID), size(r.Has), size(r.Most))
	case "TotalBytes":
		why = fmt.Sprintf("the cell has %s, and Limits.TotalBytes is %s", size(r.Has), size(r.Most))
	case "Entries":
		if r.Has == int64(n.Entries) {
			why = fmt.Sprintf("there are %d entries, and Limits.Entries is %d", r.Has, r.Most)
		}
	}
	return Plain(r.Calls) + " are refused: " + why
}

const minFreeDisk = "MinFreeDisk"

// freeSpace says what to do about a disk that is nearly full.
func freeSpace(n *chubby.Status) string {
	return "free space on the disk of " + Plain(n.ID) + ", but delete no file in " + cmp.Or(Plain(n.Dir), "its data directory")
}

// refusals tells of calls that the cell refuses, though it has a leader and a majority. What the leader says counts. Any other member
// knows as much of it as stands in the state of the cell, and nothing of the leader's disk.
func (s *survey) refusals() (all []Finding) {
	n := s.best()
	if n == nil || s.leaderID == "" {
		return nil
	}
	for _, r := range n.Refused {
		if r.Limit == minFreeDisk && s.leader == nil {
			continue
		}
		f := Finding{Kind: Refused, Text: Refusal(n, r)}
		raise := ", or raise Limits." + Plain(r.Limit) + " on every node"
		switch r.Limit {
		case minFreeDisk:
			f.Cure = freeSpace(n)
		case "TotalBytes", "Entries":
			f.Cure = "delete entries that nobody needs" + raise
		case "Sessions":
			f.Cure = "end the programs that open more and more sessions" + raise
		default:
			f.Cure = "see who holds the locks for which so many wait" + raise
			f.Type = []string{s.view.Command + " locks"}
		}
		all = append(all, f)
	}
	return all
}

// lacksRoom reports whether a node could take no writes for want of space on its disk, if it led the cell.
func lacksRoom(n *chubby.Status) bool {
	return slices.ContainsFunc(n.Refused, func(r chubby.Refusal) bool { return r.Limit == minFreeDisk })
}
