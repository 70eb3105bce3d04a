package mirror

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/state"
)

func headIn(p phase, changes ...func(*head)) head {
	h := head{Cell: "c", CellID: "id", Epoch: 5, Phase: p, By: "other", version: "1"}
	for _, change := range changes {
		change(&h)
	}
	return h
}

func leasedFor(seconds time.Duration) func(*head) {
	return func(h *head) { h.Leased, h.Wait = true, seconds*time.Second }
}

func naming(credentials ...string) func(*head) { return func(h *head) { h.Credentials = credentials } }
func doubtedTwice(h *head)                     { h.DoubtedTwice = true }

// The root of these views has no name, no line and the epoch 0.
func TestDecideFollowsOwnerAndRole(t *testing.T) {
	root := new(state.State)
	leader, follower := View{Root: root, CellID: "id", HasLeader: true, Leads: true}, View{Root: root, CellID: "id", HasLeader: true}
	own := func(h *head) { h.Cell, h.Epoch = "", 0 }
	for name, tt := range map[string]struct {
		o    observer
		h    head
		v    View
		want action
	}{
		"no cell":                   {observer{}, headIn(running), View{}, watch},
		"no Raft leader":            {observer{}, headIn(running, own), View{Root: root, CellID: "id"}, watch},
		"leader":                    {observer{}, headIn(running, own), leader, renew},
		"empty head":                {observer{}, head{}, follower, renew},
		"follower":                  {observer{quiet: silence - 1}, headIn(running, own), follower, leave},
		"follower, silent head":     {observer{quiet: silence}, headIn(running, own), follower, renew},
		"follower, doubted head":    {observer{}, headIn(doubted, own), follower, renew},
		"follower, closed head":     {observer{}, headIn(closed, own), follower, leave},
		"follower that stands in":   {observer{id: "other", standsIn: true}, headIn(running, own), follower, renew},
		"follower that is relieved": {observer{id: "self", standsIn: true}, headIn(running, own), follower, leave},
		"another Cell":              {observer{}, headIn(closed), leader, stayAway},
	} {
		if got := tt.o.decide(tt.h, tt.v); got != tt.want {
			t.Errorf("%s: got action %d, want %d", name, got, tt.want)
		}
	}
}

func TestDoubtTakesOneStepAtATime(t *testing.T) {
	const none phase = ""
	for name, tt := range map[string]struct {
		o    observer
		h    head
		want phase
	}{
		"fresh":                      {observer{quiet: silence - 1}, headIn(running), none},
		"silent":                     {observer{quiet: time.Hour, voters: unreachable}, headIn(running), doubted},
		"second doubt":               {observer{quiet: time.Hour, voters: unreachable}, headIn(doubted), doubted},
		"death":                      {observer{quiet: deathTime - 2*silence, voters: unreachable}, headIn(doubted, doubtedTwice), dead},
		"voters not asked":           {observer{quiet: time.Hour}, headIn(doubted, doubtedTwice), none},
		"voters respond":             {observer{quiet: time.Hour, voters: responding}, headIn(doubted, doubtedTwice), none},
		"closed":                     {observer{quiet: time.Hour}, headIn(closed), none},
		"dead":                       {observer{quiet: time.Hour}, headIn(dead), none},
		"foreign":                    {observer{quiet: time.Hour}, headIn(running, naming("a")), none},
		"lease, renewal is due":      {observer{seen: renewInterval}, headIn(running, leasedFor(19)), none},
		"lease, mark":                {observer{seen: markInterval}, headIn(running, leasedFor(19)), doubted},
		"lease, observer was paused": {observer{seen: time.Hour, voters: unreachable}, headIn(running, leasedFor(19)), doubted},
		"lease, nearly used up":      {observer{seen: 3*time.Second - 1, voters: unreachable}, headIn(doubted, leasedFor(3)), none},
		"lease, used up":             {observer{seen: 3 * time.Second, voters: unreachable}, headIn(doubted, leasedFor(3)), dead},
		"lease, voters respond":      {observer{seen: time.Hour, voters: responding}, headIn(doubted, leasedFor(3)), none},
	} {
		tt.o.cell = "c"
		next, isDue := tt.o.doubt(tt.h)
		if !isDue {
			next.Phase = none
		}
		if next.Phase != tt.want {
			t.Errorf("%s: writes %q, want %q", name, next.Phase, tt.want)
		}
	}
}

func TestMayClaimOnlyWhatIsFree(t *testing.T) {
	for name, tt := range map[string]struct {
		o                     observer
		h                     head
		withJoin, withoutJoin bool
	}{
		"empty":                     {observer{}, head{}, true, false},
		"empty for long":            {observer{seen: markInterval}, head{}, true, true},
		"running":                   {observer{seen: time.Hour}, headIn(running, leasedFor(19)), false, false},
		"closed":                    {observer{}, headIn(closed), true, true},
		"dead lease":                {observer{}, headIn(dead, leasedFor(0)), true, true},
		"dead cell with Join":       {observer{seen: time.Hour}, headIn(dead), true, false},
		"store went back":           {observer{lastEpoch: 6, seen: unknownWait - 1}, headIn(closed), true, false},
		"store went back long ago":  {observer{lastEpoch: 6, seen: unknownWait}, headIn(closed), true, true},
		"other secret":              {observer{credentials: []string{"b"}}, headIn(closed, naming("a")), false, false},
		"second secret":             {observer{credentials: []string{"b", "a"}}, headIn(closed, naming("a")), true, true},
		"rebuilt, some credentials": {observer{credentials: []string{"b"}}, headIn(closed, naming(anyCredentials)), true, true},
		"rebuilt, no credentials":   {observer{}, headIn(closed, naming(anyCredentials)), false, false},
	} {
		for lacksJoin, want := range map[bool]bool{false: tt.withJoin, true: tt.withoutJoin} {
			tt.o.cell, tt.o.lacksJoin = "c", lacksJoin
			if got := tt.o.mayClaim(tt.h); got != want || (tt.o.obstacleIn(tt.h) == nil) != want {
				t.Errorf("%s, without Join %v: got %v, and the obstacle %v", name, lacksJoin, got, tt.o.obstacleIn(tt.h))
			}
		}
	}
}
