package health

import (
	"slices"
	"time"

	"github.com/chubbygo/chubby"
)

// third is the witness of a cell of two nodes, as the node tells it that asked the register last.
type third struct {
	votes   bool
	answers bool
	trouble string    // why not, or why it has no vote yet
	alone   string    // ID of the node that alone has the newest writes, "" = both have them
	since   time.Time // since when
	spares  bool      // either of the two nodes may fail
}

// registerPatience is how long a register may fail that nobody needs meanwhile. The cell leader asks again every 10 s.
const registerPatience = 30 * time.Second

func (s *survey) witness() (t third) {
	var best *chubby.Status
	usable := true // by both
	for i := range s.nodes {
		n := &s.nodes[i]
		t.votes = t.votes || n.Witness.Votes
		usable = usable && (n.Role == chubby.RoleNonvoter || n.Witness.Set && !fails(n))
		if n.Witness.Set && (best == nil || n == s.leader || best != s.leader && n.Witness.Answered.After(best.Witness.Answered)) {
			best = n
		}
	}
	if best == nil {
		return t
	}
	w := &best.Witness
	if t.answers = !fails(best); !t.answers {
		t.trouble = w.Trouble
	}
	if len(w.Holders) == 1 {
		t.alone, t.since = w.Holders[0], w.Since
	}
	t.spares = t.votes && t.answers && t.alone == "" && usable && (s.leader == nil || s.leader.Tolerated > 0)
	return t
}

// fails reports whether a node has had no help from its register for a while.
func fails(n *chubby.Status) bool {
	return n.Witness.Trouble != "" && (!n.Witness.Votes || n.Time.Sub(n.Witness.Answered) > registerPatience)
}

// pair tells what is wrong with the witness of a cell of two nodes that works.
func (s *survey) pair() (all []Finding) {
	voters, _ := s.voters()
	if voters > 2 && s.leader != nil && s.leader.Witness.Votes && !s.leader.Witness.Set {
		return []Finding{{
			Kind: Witness,
			Text: "a former witness still has a vote, and counts as a voter that does not answer",
			Cure: "keep all nodes running. If it stays so, update " + Plain(s.leaderID) + ": its release does not remove the witness",
		}}
	}
	if s.leaderID == "" || voters != 2 {
		return nil
	}
	w := s.witness()
	var unanswered, ignorant []string
	for i := range s.nodes {
		switch n := &s.nodes[i]; {
		case n.Role == chubby.RoleStopped:
		case !n.Witness.Set && w.votes:
			ignorant = append(ignorant, n.ID)
		case fails(n):
			unanswered = append(unanswered, n.ID)
			w.trouble = n.Witness.Trouble
		}
	}
	if len(ignorant) > 0 {
		all = append(all, Finding{
			Kind: Witness, Text: list(ignorant) + verb(ignorant, " does", " do") + " not know the register of the cell's witness, and cannot go on alone",
			Cure: "start " + list(ignorant) + " with the Witness that the other node has (CHUBBY_WITNESS)",
		})
	}
	if len(unanswered) > 0 && w.votes {
		all = append(all, Finding{
			Kind: Witness, Text: "the witness does not answer " + list(unanswered) + ": " + Plain(w.trouble),
			Cure: "keep both nodes running until it answers: neither may fail now. See why " + list(unanswered) + verb(unanswered, " does", " do") + " not reach its register",
		})
	} else if len(unanswered) > 0 {
		all = append(all, Finding{
			Kind: Witness, Text: "the witness has no vote yet: " + Plain(w.trouble),
			Cure: "keep both nodes running until it has: neither may fail now",
		})
	}
	if other := s.besides(w.alone); w.votes && w.alone != "" && s.answersAs(other) {
		all = append(all, Finding{
			Kind: Witness, Text: Plain(w.alone) + " alone has the newest writes, and " + Plain(other) + " is catching up",
			Cure: "keep " + Plain(w.alone) + " running, and its disk, until both have everything",
		})
	}
	return all
}

// besides gives the other voter of two.
func (s *survey) besides(id string) string {
	for _, m := range s.members {
		if m.Voter && m.ID != id {
			return m.ID
		}
	}
	return ""
}

// widow tells of the one of two nodes that returned, and has to wait for the other one or the witness.
func (s *survey) widow() (f Finding, summary string, ok bool) {
	w := s.witness()
	if all, answer := s.voters(); !w.votes || all != 2 || answer != 1 {
		return f, "", false
	}
	i := slices.IndexFunc(s.members, func(m member) bool { return m.Voter && m.Answers })
	here := s.members[i]
	lost := s.besides(here.ID)
	switch {
	case w.alone == lost:
		summary = Plain(lost) + " alone has the newest writes"
		f = Finding{
			Kind: LostQuorum, Text: Plain(lost) + " does not answer, and it alone has the newest writes, since " + w.since.UTC().Format(time.DateTime) + " UTC",
			Cure: "start " + s.places([]string{lost}) + " with its disk: then nothing is lost. Only if that disk is lost for good: stop " + Plain(here.ID) +
				", type this on its machine, and follow what it says",
			last: true,
		}
		if here.status != nil && here.status.Dir != "" {
			f.Type = []string{s.view.command("recover", here.status.Dir) + " --lost " + Quote(lost)}
		}
	case !w.answers:
		summary = "the witness does not"
		f = Finding{
			Kind: LostQuorum, Text: Plain(lost) + " does not answer, and neither does the witness: " + Plain(w.trouble),
			Cure: "start " + s.places([]string{lost}) + ", or see why " + Plain(here.ID) + " does not reach the register of the witness. One of them is enough",
		}
	default:
		summary = "it has not been elected"
		f = Finding{
			Kind: LostQuorum, Text: Plain(lost) + " does not answer, and " + Plain(here.ID) + " is about to go on alone",
			Cure: "wait a few seconds. If it stays so, see what the log of " + Plain(here.ID) + " says",
		}
	}
	return f, summary, true
}

// thirdLine is the page's line about the witness, "" if there is none.
func (s *survey) thirdLine() string {
	w := s.witness()
	said := ""
	if w.alone != "" {
		said = Plain(w.alone) + " alone has the newest writes, for " + span(s.view.Now.Sub(w.since))
	} else if w.votes && w.answers {
		said = "both nodes have everything"
	}
	switch {
	case !w.votes && w.trouble != "":
		return "has no vote yet: " + Plain(w.trouble)
	case !w.votes:
		return ""
	case w.trouble != "" && said != "":
		return "does not answer: " + Plain(w.trouble) + "; at last " + said
	case w.trouble != "":
		return "does not answer: " + Plain(w.trouble)
	}
	return said
}
