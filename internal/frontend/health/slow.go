package health

import (
	"time"

	"github.com/chubbygo/chubby"
)

// slowestAnswer returns the slowest answer that any node reports, or 0 if members answer fast.
func (s *survey) slowestAnswer() (slowest time.Duration) {
	for _, n := range s.nodes {
		slowest = max(slowest, n.Slow.Answer)
	}
	return slowest
}

// findSlowAnswers reports that members answer slowly. One node cannot tell a long line from another
// member that is slow, but the answers of all nodes together can.
func (s *survey) findSlowAnswers() []Finding {
	slowest := s.slowestAnswer()
	if slowest == 0 {
		return nil
	}
	f := Finding{
		Kind:   SlowAnswers,
		Advice: s.leaderID != "",
		Text:   "members take up to " + formatDuration(slowest) + " to answer",
	}
	var starved, slowDisks []string
	nearLimit := false
	for _, n := range s.nodes {
		nearLimit = nearLimit || n.Slow.NearLimit
		if n.Slow.Cause == chubby.SlowProcess {
			starved = append(starved, n.ID)
		} else if n.SlowestWrite >= slowest/4 {
			slowDisks = append(slowDisks, n.ID)
		}
	}
	if nearLimit {
		f.Advice, f.Text = false, f.Text+", which is about all that the cell bears"
	}
	switch {
	case len(starved) > 0:
		f.Text += ": " + joinNames(starved) + singularOrPlural(starved, " waits", " wait") + " for a processor"
		f.Cure = "run fewer workers in " + joinNames(starved) + ", or lift the CPU limit. " +
			"Or run the cell on quiet machines, and let the service Dial it"
	case len(slowDisks) > 0:
		f.Text += ": " + joinNames(slowDisks) + singularOrPlural(slowDisks, " has a slow disk", " have slow disks")
		f.Cure = "give " + joinNames(slowDisks) + singularOrPlural(slowDisks, " a faster disk", " faster disks")
	case len(s.nodes) < len(s.members):
		f.Cure = "see whether a member that gave no status is busy or has a slow disk. " +
			"If the line is long, raise HeartbeatTimeout and SessionLease on all nodes"
	default:
		f.Text += ", though none is busy or has a slow disk"
		f.Cure = "see whether machines pause. If the line between them is long, " +
			"raise HeartbeatTimeout and SessionLease on all nodes"
	}
	return []Finding{f}
}
