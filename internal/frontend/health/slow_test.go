package health

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// When members respond slowly, the health report names the cause (the network, a slow disk or a
// lack of CPU) and suggests a fix for that cause.
func TestSlowResponsesAreBlamedOnTheirCause(t *testing.T) {
	remote := chubby.Slowness{Answer: 600 * time.Millisecond, Cause: chubby.SlowRemote}
	starved := chubby.Slowness{Answer: 2 * time.Second, Cause: chubby.SlowProcess, NearLimit: true}
	for _, c := range []struct {
		name       string
		change     func(f *fixture)
		state      State
		text, cure string
	}{
		{"line", func(*fixture) {}, Healthy, "none is overloaded or has a slow disk", "raise HeartbeatTimeout"},
		{"disk", func(f *fixture) { f.status(1).SlowestWrite = 300 * time.Millisecond }, Healthy, "has a slow disk", "a faster disk"},
		{"no disk", func(f *fixture) { f.expect(3).status(1).SlowestWrite = 3 * time.Second }, Healthy, "none is", "being paused"},
		{"busy", func(f *fixture) { f.status(1).Slow = starved }, Degraded, "is short of CPU", "Dial"},
		{"too busy to elect", func(f *fixture) {
			for i := range 3 {
				s := f.status(i)
				s.Slow, s.Role, s.LeaderID = starved, chubby.RoleCandidate, ""
			}
		}, NoLeader, "are short of CPU", "fewer workers"},
	} {
		f := healthy(3)
		f.status(0).Slow = remote
		c.change(f)
		r := Evaluate(f.answers, f.view)
		if got := r.Findings[0]; r.State != c.state || !strings.Contains(got.Text, c.text) || !strings.Contains(got.Cure, c.cure) {
			t.Errorf("%s: %s, %+v", c.name, r.State, r.Findings)
		}
	}
}
