package health

import (
	"slices"

	"github.com/chubbygo/chubby"
)

// wasSetBack reports whether a member came back with an older copy of its disk. Only who led the cell at that time can tell.
func (s *survey) wasSetBack(id string) bool {
	return slices.ContainsFunc(s.nodes, func(n chubby.Status) bool {
		return slices.ContainsFunc(n.Members, func(m chubby.Member) bool { return m.ID == id && m.SetBack })
	})
}

// lostDisks tells of members whose disks have forgotten what the cell counts on.
func (s *survey) lostDisks() (all []Finding) {
	for _, m := range s.members {
		if !s.wasSetBack(m.ID) {
			continue
		}
		f := Finding{
			Kind: LostDisk, Text: Plain(m.ID) + " came back with an older copy of its disk, which lacks acknowledged writes; the disk counts as lost",
			Cure: "start " + Plain(m.ID) + " with an empty directory. Then type", Type: []string{s.view.command("replace", m.ID)}, last: true,
		}
		if fresh, ok := s.waits(m.ID); ok {
			f.Text += "; a fresh " + freshText(fresh)
			f.Cure, f.last = "let the fresh one take its place", false
		}
		all = append(all, f)
	}
	return all
}

// twins tells of members that run twice, from copies of one directory.
func (s *survey) twins() (all []Finding) {
	for _, m := range s.members {
		host := ""
		for _, n := range s.nodes { // whoever refused the second process can tell
			for _, seen := range n.Members {
				if seen.ID == m.ID && seen.Twin != "" {
					host = seen.Twin
				}
			}
		}
		if host == "" {
			continue
		}
		all = append(all, Finding{
			Kind: Twin, Text: Plain(m.ID) + " runs twice, from copies of one directory: at " + Plain(m.Addr) + ", and on " + Plain(host) + ", where it was refused in the last 5 minutes",
			Cure: "on " + Plain(host) + ", remove the directory and give the node an ID of its own, or leave it stopped",
		})
	}
	return all
}
