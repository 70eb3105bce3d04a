package health

import (
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// An election with a Watchdog is reported only while its terms fail in a row, at any speed.
func TestFindFailingLeaders(t *testing.T) {
	const s, m, day = time.Second, time.Minute, 24 * time.Hour
	type terms = []time.Duration
	for name, c := range map[string]struct {
		failed    terms         // how long each term lasted, the newest first
		since     time.Duration // how long the present leader has lasted
		elections int           // over which the terms are spread
		want      string
	}{
		"two":                       {terms{s, s}, 0, 1, ""},
		"three":                     {terms{s, s, s}, 5 * s, 1, "problem"},
		"repaired":                  {terms{s, s, s}, 13 * s, 1, ""},
		"slow":                      {terms{40 * m, 30 * m, 40 * m}, 50 * m, 1, "problem"},
		"refused or timed out":      {terms{0, m, 0}, 59 * s, 1, "problem"},
		"once a night":              {terms{day, day, day}, m, 1, "advice"},
		"repaired after a long run": {terms{s, s, 30 * day}, 3 * m, 1, ""},
		"one after a repair":        {terms{5 * m, s, s, s}, 0, 1, ""},
		"different hidden paths":    {terms{s, s, s, s}, 0, 2, ""},
	} {
		var cell survey
		ago := c.since
		for i, lasted := range c.failed {
			f := chubby.FailingLeader{PathHash: fmt.Sprint(i % c.elections), Watched: true, FailedTerm: chubby.FailedTerm{Ago: ago, Lasted: lasted}}
			cell.nodes = append(cell.nodes, chubby.Status{Failing: []chubby.FailingLeader{f}})
			ago += lasted
		}
		got := ""
		for _, f := range cell.findFailingLeaders() {
			got += map[bool]string{true: "advice", false: "problem"}[f.Advice]
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
