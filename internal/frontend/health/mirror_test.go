package health

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// mirrored turns the nodes into replicas with a mirror.
func (f *fixture) mirrored() *fixture {
	for i := range f.expect(len(f.answers)).answers {
		f.status(i).Mirror.Set = true
	}
	return f
}

// The status shows the smallest lag among the nodes that save, and no lag if none does.
func TestSmallestMirrorLagCounts(t *testing.T) {
	for want, lags := range map[string][]time.Duration{
		"its lag is unknown":                 nil,
		"has every write":                    {time.Minute, 0},
		"lacks the writes of the last 2s":    {2 * time.Second, time.Minute},
		"lacks the writes of the last 1m30s": {90 * time.Second},
	} {
		f := healthy(3).mirrored()
		for i, lag := range lags {
			f.status(i).Mirror.Saves, f.status(i).Mirror.Lag = true, lag
		}
		if r := Evaluate(f.answers, f.view); !r.OK() || !strings.Contains(r.Text(), want) {
			t.Errorf("got\n%s\nwant %q", r.Text(), want)
		}
	}
}

// With a mirror, no advice says that stopping the replicas loses all keys or lists.
func TestAdviceKnowsOfMirror(t *testing.T) {
	for warning, prepare := range map[string]func(voters func(int) *fixture) *fixture{
		"all data is lost": func(voters func(int) *fixture) *fixture { return voters(1) },
		"lists are lost": func(voters func(int) *fixture) *fixture {
			f := voters(3)
			f.status(0).AccessControl = true
			return f
		},
		"exist nowhere else": func(voters func(int) *fixture) *fixture {
			f := voters(3)
			f.lose(refused, time.Minute, 1, 2)
			f.leaderless()
			return f
		},
		"loses all keys.": func(voters func(int) *fixture) *fixture {
			f := voters(3)
			f.lose(refused, time.Minute, 1, 2)
			f.leaderless()
			f.status(0).InPod, f.status(0).Waits = true, "nobody answers at web-1:8900; "+cure.NoProcess
			return f
		},
	} {
		without := prepare(func(n int) *fixture { return healthy(n).expect(n) })
		with := prepare(func(n int) *fixture { return healthy(n).mirrored() })
		for _, f := range []*fixture{without, with} {
			if advice := Evaluate(f.answers, f.view).Advice(); strings.Contains(advice, warning) != (f == without) {
				t.Errorf("want %q only without a mirror; with one: %v\n%s", warning, f == with, advice)
			}
		}
	}
}

// A survivor that waits for a dead address and for the mirror reports both, and must not be restarted.
func TestMirrorWaitJoinsOtherCauses(t *testing.T) {
	const cause = "cannot read the mirror's store: refused; twice"
	for _, waits := range []string{cause, "nobody answers at web-1:8900; " + cure.NoReplica + "; " + cause} {
		s := chubby.Status{
			ID: "web-0", Cell: "orders", Rejoins: 1, Waits: waits, Settings: map[string]string{"Expect": "3"},
			Mirror: chubby.MirrorStatus{Set: true, Waits: cause},
		}
		wantInOrder(t, Evaluate([]chubby.Probed{{Addr: "web-0:8900", Status: s}}, View{Now: now}).Advice(), cause, "do not restart web-0")
	}
}
