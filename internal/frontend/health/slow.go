package health

import (
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// slowestAnswer returns the slowest response that any node reports, or 0 if members respond fast.
func (s *survey) slowestAnswer() (slowest time.Duration) {
	for _, n := range s.nodes {
		slowest = max(slowest, n.Slow.Answer)
	}
	return slowest
}

// findSlowAnswers reports that members respond slowly. One node cannot tell a slow connection from
// another member that is slow, but the responses of all nodes together can.
func (s *survey) findSlowAnswers() []Finding {
	slowest := s.slowestAnswer()
	if slowest == 0 {
		return nil
	}
	f := Finding{
		Kind:   SlowAnswers,
		Advice: s.leaderID != "",
		Text:   "members take up to " + formatDuration(slowest) + " to respond",
	}
	var starved, slowDisks []string
	nearLimit := false
	for _, n := range s.nodes {
		nearLimit = nearLimit || n.Slow.NearLimit
		if n.Slow.Cause == chubby.SlowProcess {
			starved = append(starved, n.ID)
		} else if n.SlowestWrite >= slowest/4 && !isReplica(n) {
			slowDisks = append(slowDisks, n.ID)
		}
	}
	if nearLimit {
		f.Advice, f.Text = false, f.Text+", which is close to the most that the cell tolerates"
	}
	switch cause, fix := describeSlowMembers(starved, slowDisks); {
	case cause != "":
		f.Text, f.Cure = f.Text+": "+cause, fix
	case len(s.nodes) < len(s.members):
		f.Cure = "check whether a member that did not report its status is overloaded or has a slow disk. " +
			"If network latency is high, " + cure.LongerTimeout
	default:
		f.Text += ", although none is overloaded or has a slow disk"
		f.Cure = "check whether the machines are being paused. If network latency between them is high, " + cure.LongerTimeout
	}
	return []Finding{f}
}

// describeSlowMembers returns the cause and the fix for members that are short of CPU, or else for
// members with slow disks. Both are "" if there are no such members.
func describeSlowMembers(starved, slowDisks []string) (cause, fix string) {
	switch {
	case len(starved) > 0:
		cause = joinNames(starved) + singularOrPlural(starved, " is", " are") + " short of CPU"
		fix = "run fewer workers in " + joinNames(starved) + ", or raise the CPU limit. " +
			"Alternatively, run the cell on separate machines and connect to it with Dial"
	case len(slowDisks) > 0:
		cause = joinNames(slowDisks) + singularOrPlural(slowDisks, " has a slow disk", " have slow disks")
		fix = "give " + joinNames(slowDisks) + singularOrPlural(slowDisks, " a faster disk", " faster disks")
	}
	return cause, fix
}
