package health

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
)

// Bounds beyond which a figure is found to be bad. The rules for alerts have the same.
const (
	electionsMany    = 3 // an hour
	writeSlow        = 100 * time.Millisecond
	writeHangs       = time.Second // one may be slow on any busy machine
	diskLittle       = 512 << 20
	certificateShort = 14 * 24 * time.Hour
	clocksApart      = time.Minute
)

func (s *survey) elections() []Finding {
	most := 0
	for _, n := range s.nodes {
		most = max(most, n.LeaderChanges)
	}
	if most < electionsMany {
		return nil
	}
	return []Finding{{
		Kind: Elections, Advice: true, Text: "the cell leader changed " + number(most) + " times in the last hour",
		Cure: "if nobody restarted nodes: raise HeartbeatTimeout on all of them, and see whether their CPU is limited",
	}}
}

func (s *survey) slowDisks() []Finding {
	var all []Finding
	for _, n := range s.nodes {
		if n.SlowestWrite > writeSlow {
			f := Finding{Kind: SlowDisk, Advice: n.SlowestWrite < writeHangs, Text: "a write to the disk of " + Plain(n.ID) + " took " + span(n.SlowestWrite)}
			f.Cure = "move the directory of " + Plain(n.ID) + " to a faster disk, or away what else uses this one"
			if n.ID == s.leaderID && len(s.members) > 1 {
				f.Cure += "; until then another may lead the cell"
				f.Type = []string{s.view.Command + " transfer"}
			}
			all = append(all, f)
		}
	}
	return all
}

// littleDisks tells of disks that are full, and then of those that are getting short. Among each,
// the disk with the least room comes first.
func (s *survey) littleDisks() []Finding {
	var full, short []*chubby.Status
	for i := range s.nodes {
		if n := &s.nodes[i]; lacksRoom(n) {
			full = append(full, n)
		} else {
			short = append(short, n)
		}
	}
	byRoom := func(a, b *chubby.Status) int { return cmp.Compare(a.DiskFree, b.DiskFree) }
	slices.SortStableFunc(full, byRoom)
	slices.SortStableFunc(short, byRoom)

	var all []Finding
	for _, n := range append(full, short...) {
		if lacks := lacksRoom(n); lacks && n == s.leader {
			continue // refusals has told of it
		} else if n.Dir != "" && n.DiskFree >= 0 && (n.DiskFree < diskLittle || lacks) {
			text := "the disk of " + Plain(n.ID) + " has " + size(n.DiskFree) + " left"
			if lacks {
				text += ", less than Limits.MinFreeDisk: as cell leader it would refuse writes"
			}
			all = append(all, Finding{
				Kind: LittleDisk, Text: text,
				Cure: freeSpace(n),
			})
		}
	}
	return all
}

func (s *survey) certificates() []Finding {
	var all []Finding
	for _, n := range s.nodes {
		left := n.CertificateEnds.Sub(s.view.Now)
		// One that lives for a day is renewed each day, and not missing then.
		short := certificateShort
		if lives := n.CertificateEnds.Sub(n.CertificateFrom); !n.CertificateFrom.IsZero() {
			short = min(short, lives/4)
		}
		if n.CertificateEnds.IsZero() || left > short {
			continue
		}
		f := Finding{Kind: Certificate, Text: "the certificate of " + Plain(n.ID) + " ends in " + span(left), Cure: "give " + Plain(n.ID) + " a new certificate"}
		if left <= 0 {
			f.Text = "the certificate of " + Plain(n.ID) + " ended " + span(-left) + " ago"
		}
		all = append(all, f)
	}
	return all
}

// clocks compares the times of day. Whoever is far from the middle one is wrong; the caller's own clock counts as well.
func (s *survey) clocks() []Finding {
	type clock struct {
		of string
		at time.Time
	}
	all := []clock{{"this machine", s.view.Now}}
	for _, n := range s.nodes {
		if !n.Time.IsZero() && n.ID != s.view.Self {
			all = append(all, clock{Plain(n.ID), n.Time})
		}
	}
	slices.SortStableFunc(all, func(a, b clock) int { return a.at.Compare(b.at) })
	middle := all[(len(all)-1)/2].at
	var found []Finding
	for _, c := range all {
		if d := c.at.Sub(middle); d.Abs() >= clocksApart {
			text := "the clock of " + c.of + " is " + span(d.Abs()) + map[bool]string{true: " ahead", false: " behind"}[d > 0]
			found = append(found, Finding{Kind: Clocks, Advice: true, Text: text, Cure: "set the clock of " + c.of + ": certificates, and the epochs of restored cells, go by it"})
		}
	}
	return found
}

// releases tells of nodes of several.
func (s *survey) releases() []Finding {
	return s.differ(Releases, "releases of chubby", "give all nodes the same release; the cell uses new features when the last one has it",
		func(n chubby.Status) string { return n.Release })
}

// options tells of those that should be equal and are not.
func (s *survey) options() []Finding {
	names := make(map[string]bool)
	for _, n := range s.nodes {
		for name := range n.Settings {
			names[name] = true
		}
	}
	var all []Finding
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if name == "Witness" && s.witness().votes {
			continue // pair tells whoever lacks it
		}
		what := Plain(name) + "s"
		if strings.HasSuffix(name, "s") {
			what = "settings of " + Plain(name)
		}
		all = append(all, s.differ(Releases, what, "give all nodes the same "+Plain(name), func(n chubby.Status) string { return n.Settings[name] })...)
	}
	return all
}

// differ finds nodes that do not have the same of something. Who does not tell it does not count.
func (s *survey) differ(kind Kind, what, cure string, of func(chubby.Status) string) []Finding {
	have := make(map[string][]string)
	for _, n := range s.nodes {
		if v := of(n); v != "" {
			have[v] = append(have[v], n.ID)
		}
	}
	if len(have) < 2 {
		return nil
	}
	values := slices.SortedFunc(maps.Keys(have), func(a, b string) int {
		return cmp.Or(len(have[b])-len(have[a]), cmp.Compare(a, b))
	})
	text := what + " differ: "
	for i, v := range values {
		if i > 0 {
			text += ", "
		}
		text += list(have[v]) + " " + verb(have[v], "has", "have") + " " + Plain(v)
	}
	return []Finding{{Kind: kind, Advice: true, Text: text, Cure: cure}}
}

// states tells of members whose state breaks a rule.
func (s *survey) states() []Finding {
	var all []Finding
	for _, id := range slices.Sorted(maps.Keys(s.view.Checks)) {
		if err := s.view.Checks[id]; errors.Is(err, chubby.ErrCorrupt) {
			all = append(all, Finding{
				Kind: OtherState, Text: "the state of " + Plain(id) + " is wrong: " + Plain(err.Error()),
				Cure: "look at its machine: memory that fails once fails again. Then stop it, start it with an empty directory, and type",
				Type: []string{s.view.command("replace", id)},
			})
		}
	}
	return all
}
