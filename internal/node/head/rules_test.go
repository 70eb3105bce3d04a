package head

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/state"
)

func headIn(p Phase, changes ...func(*Head)) Head {
	h := Head{Cell: "c", CellID: "id", Epoch: 5, Phase: p, By: "other", version: "1"}
	for _, change := range changes {
		change(&h)
	}
	return h
}

func leasedFor(seconds time.Duration) func(*Head) {
	return func(h *Head) { h.Leased, h.Wait = true, seconds*time.Second }
}

func naming(credentials ...string) func(*Head) { return func(h *Head) { h.Credentials = credentials } }
func doubtedTwice(h *Head)                     { h.DoubtedTwice = true }

// The root of these views has no name, no line and the epoch 0.
func TestDecideFollowsOwnerAndRole(t *testing.T) {
	root := new(state.State)
	leader, follower := View{Root: root, CellID: "id", HasLeader: true, Leads: true}, View{Root: root, CellID: "id", HasLeader: true}
	own := func(h *Head) { h.Cell, h.Epoch = "", 0 }
	for name, tt := range map[string]struct {
		o    observer
		h    Head
		v    View
		want action
	}{
		"no cell":                   {observer{}, headIn(Running), View{}, watch},
		"no Raft leader":            {observer{}, headIn(Running, own), View{Root: root, CellID: "id"}, watch},
		"leader":                    {observer{}, headIn(Running, own), leader, renew},
		"empty head":                {observer{}, Head{}, follower, renew},
		"follower":                  {observer{quiet: silence - 1}, headIn(Running, own), follower, leave},
		"follower, silent head":     {observer{quiet: silence}, headIn(Running, own), follower, renew},
		"follower, doubted head":    {observer{}, headIn(Doubted, own), follower, renew},
		"follower, closed head":     {observer{}, headIn(Closed, own), follower, leave},
		"follower that stands in":   {observer{id: "other", standsIn: true}, headIn(Running, own), follower, renew},
		"follower that is relieved": {observer{id: "self", standsIn: true}, headIn(Running, own), follower, leave},
		"another Cell":              {observer{}, headIn(Closed), leader, stayAway},
	} {
		if got := tt.o.decide(tt.h, tt.v); got != tt.want {
			t.Errorf("%s: got action %d, want %d", name, got, tt.want)
		}
	}
}

func TestDoubtTakesOneStepAtATime(t *testing.T) {
	const none Phase = ""
	for name, tt := range map[string]struct {
		o    observer
		h    Head
		want Phase
	}{
		"fresh":                      {observer{quiet: silence - 1}, headIn(Running), none},
		"silent":                     {observer{quiet: time.Hour, voters: unreachable}, headIn(Running), Doubted},
		"second doubt":               {observer{quiet: time.Hour, voters: unreachable}, headIn(Doubted), Doubted},
		"death":                      {observer{quiet: deathTime - 2*silence, voters: unreachable}, headIn(Doubted, doubtedTwice), Dead},
		"voters not asked":           {observer{quiet: time.Hour}, headIn(Doubted, doubtedTwice), none},
		"voters respond":             {observer{quiet: time.Hour, voters: responding}, headIn(Doubted, doubtedTwice), none},
		"closed":                     {observer{quiet: time.Hour}, headIn(Closed), none},
		"dead":                       {observer{quiet: time.Hour}, headIn(Dead), none},
		"foreign":                    {observer{quiet: time.Hour}, headIn(Running, naming("a")), none},
		"lease, renewal is due":      {observer{seen: renewInterval}, headIn(Running, leasedFor(19)), none},
		"lease, mark":                {observer{seen: markInterval}, headIn(Running, leasedFor(19)), Doubted},
		"lease, observer was paused": {observer{seen: time.Hour, voters: unreachable}, headIn(Running, leasedFor(19)), Doubted},
		"lease, nearly used up":      {observer{seen: 3*time.Second - 1, voters: unreachable}, headIn(Doubted, leasedFor(3)), none},
		"lease, used up":             {observer{seen: 3 * time.Second, voters: unreachable}, headIn(Doubted, leasedFor(3)), Dead},
		"lease, voters respond":      {observer{seen: time.Hour, voters: responding}, headIn(Doubted, leasedFor(3)), none},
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
		h                     Head
		withJoin, withoutJoin bool
	}{
		"empty":                     {observer{}, Head{}, true, false},
		"empty for long":            {observer{seen: markInterval}, Head{}, true, true},
		"running":                   {observer{seen: time.Hour}, headIn(Running, leasedFor(19)), false, false},
		"closed":                    {observer{}, headIn(Closed), true, true},
		"dead lease":                {observer{}, headIn(Dead, leasedFor(0)), true, true},
		"dead cell with Join":       {observer{seen: time.Hour}, headIn(Dead), true, false},
		"store went back":           {observer{lastEpoch: 6, seen: unknownWait - 1}, headIn(Closed), true, false},
		"store went back long ago":  {observer{lastEpoch: 6, seen: unknownWait}, headIn(Closed), true, true},
		"other secret":              {observer{credentials: []string{"b"}}, headIn(Closed, naming("a")), false, false},
		"second secret":             {observer{credentials: []string{"b", "a"}}, headIn(Closed, naming("a")), true, true},
		"rebuilt, some credentials": {observer{credentials: []string{"b"}}, headIn(Closed, naming(anyCredentials)), true, true},
		"rebuilt, no credentials":   {observer{}, headIn(Closed, naming(anyCredentials)), false, false},
	} {
		for lacksJoin, want := range map[bool]bool{false: tt.withJoin, true: tt.withoutJoin} {
			tt.o.cell, tt.o.lacksJoin = "c", lacksJoin
			if got := tt.o.mayClaim(tt.h); got != want || (tt.o.obstacleIn(tt.h) == nil) != want {
				t.Errorf("%s, without Join %v: got %v, and the obstacle %v", name, lacksJoin, got, tt.o.obstacleIn(tt.h))
			}
		}
	}
}
