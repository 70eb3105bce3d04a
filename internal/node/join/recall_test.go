package join

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/storage"
)

// A node keeps polling a caller that has stopped calling, but only while that caller responds and DNS
// may still be outdated.
func TestCallerIsRememberedWhileItResponds(t *testing.T) {
	responseOf := func(id string) PollResult { return PollResult{FoundAnswer: leadership.FoundAnswer{ID: id}} }
	for _, c := range []struct {
		name  string
		after time.Duration
		poll  PollResult
		want  bool
	}{
		{"responds", time.Minute, responseOf("z"), true},
		{"port closed for the rejoin", time.Second, PollResult{Err: fault.ErrClosed}, true},
		{"dead", addrValidFor, PollResult{Err: fault.ErrClosed}, false},
		{"address reused", addrValidFor, responseOf("other"), false},
		{"never listed", maxNameAge, responseOf("z"), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var r Joiner
			r.mu.callers = map[string]caller{"z:1": {"z", time.Now(), time.Now()}}
			time.Sleep(c.after)
			r.forgetCallers(map[string]PollResult{"z:1": c.poll})
			if _, got := r.mu.callers["z:1"]; got != c.want {
				t.Errorf("%s: remembered = %v, want %v", c.name, got, c.want)
			}
		})
	}
}

// A node that knows of a survivor saves a bootstrap list only when that list has the survivor.
func TestNodeSavesNoListWithoutKnownSurvivor(t *testing.T) {
	plain := leadership.Legacy{Level: 1}
	survivor := leadership.Legacy{Level: 1, LastEpoch: 5, Copy: leadership.Copy{Epoch: 5, Index: 9, Level: 1}}
	list := &storage.Founding{Epoch: 6, Servers: []raft.Server{{ID: "a.1"}, {ID: "b.1"}}}
	round := map[string]PollResult{
		"a:1": {FoundAnswer: leadership.FoundAnswer{ID: "a", Server: "a.1", Expect: 2, Legacy: plain, Holds: list}},
		"b:1": {FoundAnswer: leadership.FoundAnswer{ID: "b", Server: "b.1"}},
		"z:1": {FoundAnswer: leadership.FoundAnswer{ID: "z", Server: "z.1", Expect: 2, Legacy: survivor}},
	}
	s := Planner{ID: "b", Server: "b.1", Join: []string{"a:1", "b:1", "z:1"}, Expect: 2, Legacy: plain}
	if step := s.NextStep(round, 6); step.Do != Wait {
		t.Errorf("without the survivor: got %+v, want Wait", step)
	}
	list.Servers = append(list.Servers, raft.Server{ID: "z.1"})
	if step := s.NextStep(round, 6); step.Do != Save {
		t.Errorf("with the survivor: got %+v, want Save", step)
	}
}
