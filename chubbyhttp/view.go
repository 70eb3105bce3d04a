package chubbyhttp

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// view is what the page for browsers shows. Its texts are safe to show; the template escapes them for HTML.
type view struct {
	health.Report
	Level, Mark string // how bad it is, by colour and by sign
	Why         string // the first finding, unless the summary says it
	Command     bool   // Next is to be typed
	Several     bool   // findings
	Name        string
	Self, AsOf  string
	Members     []card
	Locks       locks
	Hour        past
	Backup      string
}

// card is a member.
type card struct {
	Level, Icon, ID, Part, How string
	Facts                      []fact
}

type fact struct{ Name, Text string }

// locks are who holds what.
type locks struct {
	Search, Sort string
	Counts       string
	Columns      []column
	Groups       []group
	Note         string // why there is less than one might expect
}

type column struct{ Name, Link, Class, Sorted string }

type group struct {
	Name string
	Rows []row
}

type row struct {
	Names                             []string // in the place of Path, if one of its names may be written from right to left
	Path, Holder, Held, Wait, Longest string
	Dots                              string
	Election                          bool
}

// levels gives each state of a cell its colour and its sign.
var levels = map[health.State][2]string{
	health.Healthy: {"ok", "✓"}, health.Degraded: {"warn", "▲"}, health.Partial: {"warn", "▲"}, health.Waiting: {"warn", "▲"},
	health.Refusing: {"bad", "✕"}, health.NoLeader: {"bad", "✕"}, health.NoMajority: {"bad", "✕"}, health.Unreachable: {"bad", "✕"},
}

func formatTime(t time.Time) string { return t.UTC().Format(time.TimeOnly) }

// look makes the page of what a round brought. query is that of the request.
func (r *round) look(query url.Values, overview *chubby.Overview, hidden bool) *view {
	v := &view{Report: r.report, Level: levels[r.report.State][0], Mark: levels[r.report.State][1], Name: health.Plain(cmp.Or(r.report.Cell, r.own.Cell))}
	worth := false
	for _, l := range r.report.Lines() {
		switch l.Name {
		case "next", "findings":
			worth = true
		case "why":
			v.Why = l.Text
		case "backup":
			v.Backup = "last backup: " + l.Text
		}
	}
	if !worth { // else there is advice that nobody needs now
		v.Findings = nil
	}
	v.Several = len(v.Findings) > 1
	v.Command = v.Next != "" && len(r.report.Findings) > 0 && slices.Contains(r.report.Findings[0].Type, v.Next)
	v.Self, v.AsOf = health.Plain(r.own.ID), formatTime(r.ended)
	answers := make(map[string]*chubby.Status)
	for i := range r.answers {
		if a := &r.answers[i]; a.Err == nil {
			answers[a.Status.ID] = &a.Status
		}
	}
	for _, m := range r.report.Members {
		v.Members = append(v.Members, cardOf(m, answers[m.ID], r.own.ID))
	}
	for i := range r.answers {
		s := &r.answers[i].Status
		if r.answers[i].Err == nil && s.CellID == "" && !slices.ContainsFunc(r.report.Members, func(m health.Member) bool { return m.ID == s.ID }) {
			v.Members = append(v.Members, card{Level: "warn", Icon: "warn", ID: health.Plain(s.ID), How: "runs, and is in no cell yet"})
		}
	}
	v.Locks = locksOf(r, query, overview, hidden)
	v.Hour = pastOf(r, overview)
	return v
}

func cardOf(m health.Member, s *chubby.Status, self string) card {
	c := card{Level: "ok", Icon: "ok", ID: health.Plain(m.ID), Part: "votes"}
	if !m.Voter {
		c.Part = "no vote"
	}
	if m.ID == self {
		c.Part += ", this node"
	}
	_, note, _ := strings.Cut(m.Note, "  ") // the first word of it is the part
	switch {
	case !m.Answers || s != nil && s.Role == chubby.RoleStopped:
		c.Level, c.Icon, c.How = "bad", "bad", note
	case m.Leader:
		c.Icon, c.How = "lead", "leads the cell"
		if s != nil && s.LeaderFor >= time.Second {
			c.How += " for " + health.Held(s.LeaderFor, false)
		}
	case s == nil:
		c.How = note
	case s.LeaderID == "":
		c.Level, c.Icon, c.How = "warn", "warn", "knows no cell leader"
	case !s.Ready:
		c.Level, c.Icon, c.How = "warn", "warn", "not ready: "+strings.Replace(health.Plain(s.Waits), "this node", "it", 1)
	default:
		c.How = "follows the leader"
	}
	add := func(name, text string) { c.Facts = append(c.Facts, fact{name, text}) }
	if m.Answers && (s == nil || s.LeaderID != "") {
		add("behind", grouped(m.Behind))
	}
	if s == nil {
		return c
	}
	full := slices.IndexFunc(s.Refused, func(r chubby.Refusal) bool { return r.Limit == "MinFreeDisk" })
	switch {
	case full >= 0:
		c.Level, c.How = "bad", c.How+"; its disk is full"
		add("disk free", health.Size(s.Refused[full].Has))
	case s.Dir == "":
		add("disk", "in memory")
	case s.DiskFree >= 0:
		add("disk free", health.Size(s.DiskFree))
	}
	if s.Dir != "" && s.SlowestWrite > 0 {
		add("slowest write", health.Brief(s.SlowestWrite))
	}
	if s.Release != "" {
		add("release", health.Plain(short(s.Release)))
	}
	return c
}

// short gives of a version without a release the commit alone.
func short(release string) string {
	if at := strings.LastIndexByte(release, '-'); strings.HasPrefix(release, "v0.0.0-") {
		release, _, _ = strings.Cut(release[at+1:], "+")
	}
	return release
}

// grouped gives a number with a comma between thousands.
func grouped(n uint64) string {
	text := strconv.FormatUint(n, 10)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// The columns by which locks can be sorted. Otherwise those come first that have been waited for longest.
var sorts = map[string]func(a, b *chubby.HeldLock) int{
	"path":   func(a, b *chubby.HeldLock) int { return strings.Compare(a.Path, b.Path) },
	"holder": func(a, b *chubby.HeldLock) int { return strings.Compare(health.Holder(a), health.Holder(b)) },
	"held":   func(a, b *chubby.HeldLock) int { return -cmp.Compare(heldFor(a), heldFor(b)) },
	"queue":  func(a, b *chubby.HeldLock) int { return -cmp.Compare(a.Waiters, b.Waiters) },
}

func heldFor(l *chubby.HeldLock) time.Duration {
	if len(l.Holders) == 0 {
		return -1
	}
	return l.Holders[0].Held
}

func locksOf(r *round, query url.Values, o *chubby.Overview, hidden bool) (v locks) {
	v.Search, v.Sort = query.Get("q"), query.Get("sort")
	s := &r.own
	v.Counts = fmt.Sprintf("%s held, %s waiting, %s sessions", grouped(uint64(s.Locks)), grouped(uint64(s.Waiters)), grouped(uint64(s.Sessions)))
	switch {
	case hidden:
		v.Note = "Names are not shown here. The chubby locks command shows them to those who may read them."
		return v
	case o == nil:
		v.Note = "Others look at the locks of this node just now. The page tries again by itself."
		return v
	}
	for _, c := range []column{
		{Name: "Path", Link: "path"}, {Name: "Holder", Link: "holder"}, {Name: "Held for", Link: "held", Class: "n"},
		{Name: "Waiting", Link: "queue", Class: "n"}, {Name: "Longest wait", Class: "n"},
	} {
		if c.Sorted = "none"; c.Link == v.Sort {
			c.Sorted = map[bool]string{true: "ascending", false: "descending"}[c.Class == ""]
		}
		c.Link = "?" + url.Values{"q": {v.Search}, "sort": {c.Link}}.Encode()
		v.Columns = append(v.Columns, c)
	}
	groups := []struct {
		name string
		all  int
		list []*chubby.HeldLock
	}{{"Somebody waits", o.Waited, nil}, {"Elections: who leads", o.Elections, nil}, {"Nobody waits", o.Held, nil}}
	for i := range o.Locks {
		l := &o.Locks[i]
		at := 2
		if l.Election {
			at = 1
		} else if l.Waiters > 0 {
			at = 0
		}
		groups[at].list = append(groups[at].list, l)
	}
	shown := o.Waited + o.Elections + o.Held
	for _, g := range groups {
		if len(g.list) == 0 {
			continue
		}
		if by := sorts[v.Sort]; by != nil {
			slices.SortStableFunc(g.list, by)
		}
		if len(g.list) < g.all {
			g.name += fmt.Sprintf(": %d of %s, filter for others", len(g.list), grouped(uint64(g.all)))
		}
		add := group{Name: g.name}
		for _, l := range g.list {
			add.Rows = append(add.Rows, rowOf(l))
		}
		v.Groups = append(v.Groups, add)
	}
	switch {
	case s.AppliedIndex == 0:
		v.Note = "This node is in no cell yet."
	case o.Time.IsZero():
		v.Note = "This node has not caught up with the cell yet: what it shows may be old."
	case r.ended.Sub(o.Time) > stale, r.report.State == health.NoMajority:
		v.Note = "As it was at " + formatTime(o.Time) + " UTC, when this node was last in touch with the cell."
	case v.Search != "" && shown == 0:
		v.Note = "No path and no holder has these words."
	case shown == 0 && s.Locks+s.Waiters > 0:
		v.Note = "There are access control lists: only names that everybody may read are shown here."
	case shown == 0:
		v.Note = "Nobody holds or waits for a lock. Try: chubby lock /hello -- sleep 60"
	}
	return v
}

// stale is the age at which what a node tells is that of a time before.
const stale = 30 * time.Second

func rowOf(l *chubby.HeldLock) row {
	r := row{Path: health.Plain(l.Path), Holder: health.Holder(l), Election: l.Election}
	if strings.ContainsFunc(r.Path, func(c rune) bool { return c > unicode.MaxASCII }) {
		r.Path, r.Names = "", strings.Split(r.Path, "/")[1:]
	}
	if len(l.Holders) > 0 {
		r.Held = health.Held(l.Holders[0].Held, l.Holders[0].AtLeast)
	}
	switch {
	case l.Election:
		r.Wait = health.StandBy(l.Waiters)
	case l.Waiters > 0:
		r.Wait, r.Longest = grouped(uint64(l.Waiters)), health.Held(l.Longest, l.AtLeast)
		r.Dots = strings.Repeat("●", min(l.Waiters, 6))
	}
	return r
}
