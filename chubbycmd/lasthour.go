package chubbycmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// A page that comes again has room for so many.
const (
	watchedLocks  = 10
	watchedEvents = 10
)

// lastHour gives what status --watch shows below the state of the cell: who holds what, and what happened. The cell leader is asked for
// it. If there is none, or it has an older release, all that answer are asked.
func (c *call) lastHour(ctx context.Context, answers []chubby.Probed) string {
	var addrs, leader []string
	name := ""
	for _, a := range answers {
		if a.Err == nil {
			name = a.Status.Cell
			addrs = append(addrs, a.Addr)
			if a.Status.Role == chubby.RoleLeader {
				leader = []string{a.Addr}
			}
		}
	}
	t, err := c.target()
	if err != nil || len(addrs) == 0 {
		return ""
	}
	o, err := c.dialOptions(t)
	if err != nil {
		return ""
	}
	if o.Addrs, o.Cell = leader, name; leader == nil {
		o.Addrs = addrs
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	v, err := chubby.ProbeOverview(ctx, o, "")
	if errors.Is(err, chubby.ErrConflict) && leader != nil {
		o.Addrs = addrs
		v, err = chubby.ProbeOverview(ctx, o, "")
	}
	return lastHourText(answers, v, err)
}

// lastHourText writes it down. err is why there is no Overview.
func lastHourText(answers []chubby.Probed, v chubby.Overview, err error) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	switch all := v.Waited + v.Elections + v.Held; {
	case errors.Is(err, chubby.ErrConflict):
		b.WriteString("\nwho holds what: the member that was asked has an older release, which does not tell\n")
	case err != nil:
		b.WriteString("\nwho holds what: nobody has told in time\n")
	case all > 0:
		fmt.Fprintf(w, "\nLOCK\tHOLDER\tFOR\tWAITING\tLONGEST\n")
		for i, l := range v.Locks[:min(len(v.Locks), watchedLocks)] {
			held, waits, longest := "", fmt.Sprint(l.Waiters), ""
			if len(l.Holders) > 0 {
				held = health.Held(l.Holders[0].Held, l.Holders[0].AtLeast)
			}
			if l.Election {
				waits = health.StandBy(l.Waiters)
			} else if l.Waiters > 0 {
				longest = health.Held(l.Longest, l.AtLeast)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", clean(l.Path), health.Holder(&v.Locks[i]), held, waits, longest)
		}
		w.Flush()
		if all > watchedLocks {
			fmt.Fprintf(&b, "and %d more: chubby locks\n", all-min(len(v.Locks), watchedLocks))
		}
	}
	events, _ := health.LastHour(answers, v.Past)
	if len(events) > 0 {
		b.WriteString("\n")
	}
	slices.Reverse(events)
	for _, e := range events[:min(len(events), watchedEvents)] {
		fmt.Fprintf(&b, "%s  %s\n", e.Time.Local().Format("15:04"), health.Past(e))
	}
	return b.String()
}
