package chubbyhttp

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// past is the last hour, as lanes above each other, two charts and a list.
type past struct {
	Lanes  []lane
	Charts []chart
	Axis   []string
	Events []event
	More   int    // events that are left out
	Since  string // why there is less than an hour
}

type lane struct {
	Name string
	Bars []bar
}

// bar is a part of a lane, in percent of its width.
type bar struct {
	X, Width    string
	Class, Text string
}

type chart struct {
	Figures []fact
	Says    string
	Lines   []line
}

type line struct{ Class, Path string }

type event struct{ Level, Icon, Time, Text string }

const (
	hour       = time.Hour
	eventsMost = 20
)

// pastOf joins what the members remember of the cell with what this node does of elections and sessions.
func pastOf(r *round, o *chubby.Overview) (v past) {
	now := r.ended
	var named []chubby.PastEvent
	if o != nil {
		named = o.Past
	}
	events, longest := health.LastHour(r.answers, named)
	if d := now.Sub(r.own.Began); d < hour {
		v.Since = "this node has run for " + health.Brief(d)
	}
	v.Lanes = lanes(events, longest, now)
	if rates, times := charts(r, now); rates != nil {
		v.Charts = []chart{*rates, *times}
	}
	for _, back := range []time.Duration{hour, hour / 2} {
		v.Axis = append(v.Axis, now.Add(-back).UTC().Format("15:04"))
	}
	slices.Reverse(events)
	if len(events) > eventsMost {
		v.More = len(events) - eventsMost
		events = events[:eventsMost]
	}
	for _, e := range events {
		x := event{"ok", "pass", e.Time.UTC().Format("15:04"), health.Past(e)}
		switch {
		case e.Kind == chubby.PastLeader:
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

// percent places a time in the last hour.
func percent(t, now time.Time) float64 {
	return min(max(100*(1-float64(now.Sub(t))/float64(hour)), 0), 100)
}

func barOf(from, to float64, class, text string) bar {
	const least = 0.8 // or nobody sees it
	from = min(from, 100-least)
	return bar{fmt.Sprintf("%.2f%%", from), fmt.Sprintf("%.2f%%", max(to-from, least)), class, text}
}

// lanes draw what lasts. s is of the member that knows who led.
func lanes(events []chubby.PastEvent, s *chubby.Status, now time.Time) []lane {
	leaders, silent, passed, expired := lane{Name: "cell leader"}, lane{Name: "silent"}, lane{Name: "app elections"}, lane{Name: "expired"}
	leads, from := s.LeaderID, percent(now.Add(-s.LeaderFor), now)
	if i := slices.IndexFunc(events, func(e chubby.PastEvent) bool { return e.Kind == chubby.PastLeader || e.Kind == chubby.PastNoLeader }); i >= 0 {
		leads, from = events[i].Before, percent(s.Began, now)
	}
	end := func(to float64) {
		if leads != "" && to > from {
			leaders.Bars = append(leaders.Bars, barOf(from, to, "l", health.Plain(leads)))
		}
		leads = ""
	}
	for _, e := range events {
		at := percent(e.Time, now)
		switch e.Kind {
		case chubby.PastLeader:
			end(percent(e.Time.Add(-e.Lasted), now))
			leads, from = e.Who, at
		case chubby.PastNoLeader:
			end(at)
		case chubby.PastSilent:
			silent.Bars = append(silent.Bars, barOf(at, percent(e.Time.Add(e.Lasted), now), "s", ""))
		case chubby.PastElected:
			passed.Bars = append(passed.Bars, barOf(at, at, "t", ""))
		case chubby.PastExpired, chubby.PastCrashed:
			expired.Bars = append(expired.Bars, barOf(at, at, "x", ""))
		}
	}
	if leads != s.LeaderID { // it changed more often than there are events
		at := percent(now.Add(-s.LeaderFor), now)
		end(at)
		leads, from = s.LeaderID, at
	}
	end(100)
	return []lane{leaders, silent, passed, expired}
}

// charts join the minutes that the members measured while they led. What nobody measured is a gap.
func charts(r *round, now time.Time) (rates, times *chart) {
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
			if at < 0 || at >= most || m.Lasted < 10*time.Second || minutes[at] != nil && minutes[at].Writes > m.Writes {
				continue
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
	// Each minute is a step, so that one alone is seen as well.
	draw := func(class string, most float64, of func(*chubby.Minute) float64) line {
		var b strings.Builder
		on := false
		for i, m := range minutes {
			was := on
			on = m != nil && (m.Writes > 0 || class == "a" || class == "f")
			if was && !on && class == "f" {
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
			case class == "f":
				fmt.Fprintf(&b, "M%d 100V%.1f", i, y)
			default:
				fmt.Fprintf(&b, "M%d %.1f", i, y)
			}
			b.WriteString("h1")
		}
		if on && class == "f" {
			b.WriteString("V100")
		}
		return line{class, b.String()}
	}
	m := minutes[last]
	figure := func(v float64) string {
		if v > 0 && v < 10 {
			return fmt.Sprintf("%.1f", v)
		}
		return grouped(uint64(v + 0.5))
	}
	brief := func(d time.Duration) string {
		if d < time.Millisecond {
			return "< 1 ms"
		}
		return health.Brief(d)
	}
	took := func(d time.Duration) string {
		if m.Writes == 0 {
			return "none"
		}
		return brief(d)
	}
	worst := brief(time.Duration(slowest * float64(time.Second)))
	rates = &chart{
		Figures: []fact{{"writes/s", figure(rate(m))}, {"max", figure(fastest)}},
		Says:    fmt.Sprintf("Writes a second in the last hour: now %s, at most %s", figure(rate(m)), figure(fastest)),
		Lines:   []line{draw("f", fastest, rate), draw("a", fastest, rate)},
	}
	times = &chart{
		Figures: []fact{{"median", took(m.Median)}, {"p99", took(m.P99)}, {"max", worst}},
		Says:    fmt.Sprintf("How long writes took: half of them %s, 99 of 100 %s; in the worst minute %s", took(m.Median), took(m.P99), worst),
		Lines:   []line{draw("m", slowest, median), draw("p", slowest, p99)},
	}
	return rates, times
}
