package chubbyhttp

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// The page shows only what the nodes have in memory. So the history has nothing from before they
// started, and a rejoin clears a node's history of elections and sessions, and its record of the last
// backup. Without a quorum, the page lists the last locks that this node knew.

// historyView is the page's section about the last hour: lanes of a timeline, two charts and a list
// of events. page.html reads the fields of the types in this file by name.
type historyView struct {
	Lanes         []timelineLane
	Charts        []chart
	Axis          []string
	Events        []eventRow
	OmittedEvents int    // the number of events that the list leaves out
	UptimeNote    string // says why less than an hour is shown; may be empty
}

// timelineLane is one row of the timeline of the last hour.
type timelineLane struct {
	Name string
	Bars []timelineBar
}

// timelineBar is a period in a lane of the timeline. X and Width are percentages of the lane's
// width.
type timelineBar struct {
	X, Width    string
	Class, Text string
}

type chart struct {
	Figures     []labeledValue
	Description string // the chart in words, for screen readers
	Lines       []chartLine
}

// chartLine is an SVG path with its CSS class.
type chartLine struct{ Class, Path string }

type eventRow struct{ Level, Icon, Time, Text string }

const (
	historyLength  = time.Hour
	eventsShownMax = 20
)

// These are the CSS classes of the lines in the charts.
const (
	classRateArea = "f" // the filled area below the rate of writes
	classRate     = "a"
	classMedian   = "m"
	classP99      = "p"
)

// newHistoryView combines the members' events about the cell with this node's events about
// elections and sessions. o may be nil.
func newHistoryView(r *probeRound, o *chubby.Overview) (v historyView) {
	now := r.endTime
	var named []chubby.PastEvent
	if o != nil {
		named = o.Past
	}
	events, longest := health.LastHour(r.answers, named)
	if d := now.Sub(r.ownStatus.Began); d < historyLength {
		v.UptimeNote = "this node started " + health.FormatBriefDuration(d) + " ago"
	}
	v.Lanes = buildLanes(events, longest, now)
	if rates, times := buildCharts(r, now); rates != nil {
		v.Charts = []chart{*rates, *times}
	}
	for _, back := range []time.Duration{historyLength, historyLength / 2} {
		v.Axis = append(v.Axis, now.Add(-back).UTC().Format("15:04"))
	}
	slices.Reverse(events)
	if len(events) > eventsShownMax {
		v.OmittedEvents = len(events) - eventsShownMax
		events = events[:eventsShownMax]
	}
	for _, e := range events {
		x := eventRow{"ok", "pass", e.Time.UTC().Format("15:04"), health.FormatEvent(e)}
		switch {
		case e.Kind == chubby.PastElected:
			x.Icon = "lead"
		case e.Kind == chubby.PastNoLeader, e.Kind == chubby.PastSilent && e.Open:
			x.Level, x.Icon = "bad", "bad"
		case e.Kind == chubby.PastSilent, e.Kind == chubby.PastExpired, e.Kind == chubby.PastCrashed:
			x.Level, x.Icon = "warn", "warn"
		}
		v.Events = append(v.Events, x)
	}
	return v
}

// timelinePercent returns the position of t on the timeline: 0 is an hour before now, and 100 is
// now.
func timelinePercent(t, now time.Time) float64 {
	return min(max(100*(1-float64(now.Sub(t))/float64(historyLength)), 0), 100)
}

func newTimelineBar(from, to float64, class, text string) timelineBar {
	const widthMin = 0.8 // a narrower bar would be invisible
	from = min(from, 100-widthMin)
	return timelineBar{fmt.Sprintf("%.2f%%", from), fmt.Sprintf("%.2f%%", max(to-from, widthMin)), class, text}
}

// buildLanes draws the events as bars on the timeline. s is the status of the member that has run
// longest, which knows the most Raft leaders.
func buildLanes(events []chubby.PastEvent, s *chubby.Status, now time.Time) []timelineLane {
	leaders := timelineLane{Name: "Raft leader"}
	silent := timelineLane{Name: "unreachable"}
	elections := timelineLane{Name: "app elections"}
	expired := timelineLane{Name: "lost sessions"}
	leaderID, from := s.LeaderID, timelinePercent(now.Add(-s.LeaderFor), now)
	firstChange := slices.IndexFunc(events, func(e chubby.PastEvent) bool {
		return e.Kind == chubby.PastLeader || e.Kind == chubby.PastNoLeader
	})
	if firstChange >= 0 {
		leaderID, from = events[firstChange].Before, timelinePercent(s.Began, now)
	}
	endBar := func(to float64) {
		if leaderID != "" && to > from {
			leaders.Bars = append(leaders.Bars, newTimelineBar(from, to, "l", health.Escape(leaderID)))
		}
		leaderID = ""
	}
	for _, e := range events {
		at := timelinePercent(e.Time, now)
		switch e.Kind {
		case chubby.PastLeader:
			endBar(timelinePercent(e.Time.Add(-e.Lasted), now))
			leaderID, from = e.Who, at
		case chubby.PastNoLeader:
			endBar(at)
		case chubby.PastSilent:
			silent.Bars = append(silent.Bars, newTimelineBar(at, timelinePercent(e.Time.Add(e.Lasted), now), "s", ""))
		case chubby.PastElected:
			elections.Bars = append(elections.Bars, newTimelineBar(at, at, "t", ""))
		case chubby.PastExpired, chubby.PastCrashed:
			expired.Bars = append(expired.Bars, newTimelineBar(at, at, "x", ""))
		}
	}
	if leaderID != s.LeaderID { // the events lack some changes of the Raft leader
		at := timelinePercent(now.Add(-s.LeaderFor), now)
		endBar(at)
		leaderID, from = s.LeaderID, at
	}
	endBar(100)
	return []timelineLane{leaders, silent, elections, expired}
}

// buildCharts draws the rate and the latency of writes from the minutes that the members measured
// while they led the cell. A minute that no member measured is a gap. Both charts are nil if no
// minute was measured.
func buildCharts(r *probeRound, now time.Time) (rates, times *chart) {
	const most = 61
	var minutes [most]*chubby.Minute
	last := -1
	for i := range r.answers {
		if r.answers[i].Err != nil {
			continue
		}
		list := r.answers[i].Status.Minutes
		for j := range list {
			m := &list[j]
			at := most - 1 - int(now.Truncate(time.Minute).Sub(m.Time.Round(time.Minute))/time.Minute)
			if at < 0 || at >= most || m.Lasted < 10*time.Second {
				continue
			}
			if minutes[at] != nil && minutes[at].Writes > m.Writes {
				continue // another member has measured more writes in this minute
			}
			minutes[at] = m
			last = max(last, at)
		}
	}
	if last < 0 {
		return nil, nil
	}
	rate := func(m *chubby.Minute) float64 { return float64(m.Writes) / m.Lasted.Seconds() }
	median := func(m *chubby.Minute) float64 { return m.Median.Seconds() }
	p99 := func(m *chubby.Minute) float64 { return m.P99.Seconds() }
	fastest, slowest := 0.0, 0.0
	for _, m := range minutes {
		if m != nil {
			fastest, slowest = max(fastest, rate(m)), max(slowest, p99(m))
		}
	}
	// Each minute is drawn as a horizontal step, so that a single minute is visible too.
	draw := func(class string, most float64, of func(*chubby.Minute) float64) chartLine {
		var b strings.Builder
		on := false
		for i, m := range minutes {
			was := on
			on = m != nil && (m.Writes > 0 || class == classRate || class == classRateArea)
			if was && !on && class == classRateArea {
				b.WriteString("V100")
			}
			if !on {
				continue
			}
			y := 96.0
			if most > 0 {
				y -= 90 * of(m) / most
			}
			switch {
			case was:
				fmt.Fprintf(&b, "V%.1f", y)
			case class == classRateArea:
				fmt.Fprintf(&b, "M%d 100V%.1f", i, y)
			default:
				fmt.Fprintf(&b, "M%d %.1f", i, y)
			}
			b.WriteString("h1")
		}
		if on && class == classRateArea {
			b.WriteString("V100")
		}
		return chartLine{class, b.String()}
	}
	m := minutes[last]
	figure := func(v float64) string {
		if v > 0 && v < 10 {
			return fmt.Sprintf("%.1f", v)
		}
		return formatThousands(uint64(v + 0.5))
	}
	brief := func(d time.Duration) string {
		if d < time.Millisecond {
			return "< 1 ms"
		}
		return health.FormatBriefDuration(d)
	}
	took := func(d time.Duration) string {
		if m.Writes == 0 {
			return "none"
		}
		return brief(d)
	}
	worst := brief(time.Duration(slowest * float64(time.Second)))
	rates = &chart{
		Figures: []labeledValue{{"writes/s", figure(rate(m))}, {"max", figure(fastest)}},
		Description: fmt.Sprintf("Writes per second in the last hour: now %s, at most %s",
			figure(rate(m)), figure(fastest)),
		Lines: []chartLine{draw(classRateArea, fastest, rate), draw(classRate, fastest, rate)},
	}
	times = &chart{
		Figures: []labeledValue{{"median", took(m.Median)}, {"p99", took(m.P99)}, {"max", worst}},
		Description: fmt.Sprintf("Write latency: median %s, 99th percentile %s; in the worst minute %s",
			took(m.Median), took(m.P99), worst),
		Lines: []chartLine{draw(classMedian, slowest, median), draw(classP99, slowest, p99)},
	}
	return rates, times
}
