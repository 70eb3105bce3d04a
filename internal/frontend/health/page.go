package health

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/chubbygo/chubby"
)

// Line is one of the page: what it is about, and what is so. Both are safe to show.
type Line struct{ Name, Text string }

// note says how a member is.
func (s *survey) note(m member) string {
	how := "silent"
	switch {
	case m.status != nil && m.status.Role == chubby.RoleStopped:
		how = "stopped"
	case m.cutOff:
		how = "cut off from the cell leader for " + span(m.silent)
	case m.status != nil:
		how = "answers"
	case m.older() && m.Leader:
		how = "leads the cell, has an older release"
	case m.older():
		how = "answers, has an older release"
	case s.alone() && m.Leader:
		how = "leads the cell, did not answer here"
	case s.alone():
		how = "did not answer here"
	case m.Answers && m.Leader:
		how = "leads the cell, answers the others"
	case m.Answers:
		how = "answers the cell leader"
	case expired(m.err):
		how = "certificate expired, or a clock is wrong"
	case m.distrusts():
		how = "has another secret or certificate"
	case m.silent > 0:
		how = "silent " + span(m.silent)
	}
	if m.Answers && !m.Leader && !(m.older() && s.leader == nil) {
		how += fmt.Sprintf("  %d behind", m.Behind)
	}
	if f, ok := s.waits(m.ID); ok && m.Answers {
		how += "; another node has this ID, too"
	} else if ok {
		how += "; a fresh " + freshText(f)
	}
	if m.Voter {
		return "voter  " + how
	}
	if m.wantsVote {
		how += "; waits for its vote"
	}
	return "nonvoter  " + how
}

// lines gives the page but for its first two.
func (s *survey) lines() []Line {
	var page []Line
	add := func(name, format string, args ...any) {
		page = append(page, Line{Plain(name), fmt.Sprintf(format, args...)})
	}
	for i := range s.nodes {
		if n := &s.nodes[i]; n.ID == s.view.Self {
			add("this", "%s  %s  %s", Plain(n.ID), Plain(string(n.Role)), s.readiness(n))
		}
	}
	if s.leaderID != "" {
		add("cell leader", "%s%s", Plain(s.leaderID), s.leaderSince())
	}
	for _, m := range s.members {
		add(m.ID, "%s", m.Note)
	}
	for _, n := range s.fresh {
		if slices.ContainsFunc(s.members, func(m member) bool { return m.ID == n.ID }) {
			continue // it stands beside the member whose place it wants
		}
		if n.Waits != "" {
			add(n.ID, "in no cell yet: %s", Plain(n.Waits))
		} else {
			add(n.ID, "in no cell yet")
		}
	}
	for _, p := range s.failed {
		if len(s.nodes) == 0 {
			add(p.Addr, "%s", cause(p.Err))
		}
	}
	if line := s.thirdLine(); line != "" {
		add("witness", "%s", line)
	}
	if best := s.best(); best != nil {
		add("holders", "%s, %d waiting, %s, %d expired in the last hour",
			plural(best.Locks, "lock", "locks"), best.Waiters, plural(best.Sessions, "session", "sessions"), best.Expired)
		if line := s.crashLine(); line != "" {
			add("crashes", "%s", line)
		}
		if disk := s.disks(); disk != "" {
			add("disk", "%s", disk)
		}
		add("backup", "%s", s.backup())
	}
	return page
}

func (s *survey) readiness(n *chubby.Status) string {
	if !n.Ready {
		if n.Waits != "" {
			return "not ready: " + Plain(n.Waits)
		}
		return "not ready"
	}
	for _, m := range s.members {
		if m.ID == n.ID {
			return fmt.Sprintf("ready  %d behind", m.Behind)
		}
	}
	return "ready"
}

// leaderSince says for how long the leader is known, by whoever has known it longest.
func (s *survey) leaderSince() string {
	var known time.Duration
	for _, n := range s.nodes {
		if n.LeaderID == s.leaderID {
			known = max(known, n.LeaderFor)
		}
	}
	if known == 0 {
		return fmt.Sprintf("  in term %d", s.best().Term)
	}
	return fmt.Sprintf("  for %s, term %d", span(known), s.best().Term)
}

// disks gives the worst of them.
func (s *survey) disks() string {
	var full, slow *chubby.Status
	for i := range s.nodes {
		n := &s.nodes[i]
		if n.Dir != "" && n.DiskFree >= 0 && (full == nil || n.DiskFree < full.DiskFree) {
			full = n
		}
		if n.Dir != "" && n.SlowestWrite > 0 && (slow == nil || n.SlowestWrite > slow.SlowestWrite) {
			slow = n
		}
	}
	on := func(n *chubby.Status) string {
		if len(s.nodes) == 1 {
			return ""
		}
		return " on " + Plain(n.ID)
	}
	var parts []string
	if full != nil {
		parts = append(parts, size(full.DiskFree)+" free"+on(full))
	}
	if slow != nil {
		parts = append(parts, "slowest write "+span(slow.SlowestWrite)+on(slow)+" in the last minute")
	}
	return strings.Join(parts, ", ")
}

func (s *survey) backup() string {
	var last *chubby.Status
	for i := range s.nodes {
		if n := &s.nodes[i]; !n.LastBackup.IsZero() && (last == nil || n.LastBackup.After(last.LastBackup)) {
			last = n
		}
	}
	switch {
	case last == nil:
		return "none since the nodes were started"
	case last.ID == s.view.Self:
		return span(s.view.Now.Sub(last.LastBackup)) + " ago from here"
	}
	return span(s.view.Now.Sub(last.LastBackup)) + " ago from " + Plain(last.ID)
}

// Lines are the page that a person reads at night: how the cell is, what to do next, and a line for each thing to know.
func (r Report) Lines() []Line {
	page := []Line{{string(r.State), r.Summary}}
	if r.Next != "" {
		// What is to be done makes sense to whoever knows what for.
		if why := r.Findings[0].Text; !strings.HasSuffix(r.Summary, why) {
			page = append(page, Line{"why", why})
		}
		page = append(page, Line{"next", r.Next})
	}
	page = append(page, r.lines...)
	n := 0
	for _, f := range r.Findings {
		if !f.quiet {
			n++
		}
	}
	if n > 1 || n == 1 && r.Next == "" {
		page = append(page, Line{"findings", number(n) + ": " + r.command + " doctor"})
	}
	return page
}

// Text gives the Lines as text.
func (r Report) Text() string {
	page := r.Lines()
	width := 0
	for _, l := range page {
		width = max(width, utf8.RuneCountInString(l.Name))
	}
	var b strings.Builder
	for _, l := range page {
		fmt.Fprintf(&b, "%-*s  %s\n", width, l.Name, l.Text)
	}
	return b.String()
}

// Advice is what the doctor says: each finding, and what to do about it. Commands stand on lines of their own.
func (r Report) Advice() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s\n", r.State, r.Summary)
	for i, f := range r.Findings {
		fmt.Fprintf(&b, "\n%d. %s\n   %s\n", i+1, f.Text, f.Cure)
		for _, c := range f.Type {
			fmt.Fprintf(&b, "       %s\n", c)
		}
	}
	if len(r.Findings) == 0 {
		b.WriteString("nothing to do\n")
	}
	return b.String()
}
