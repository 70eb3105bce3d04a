package leadership

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// Every cell of one to nine voters, each of them well, silent for a moment or dead, with up to
// three nonvoters, is repaired to the end, step by step. No step may leave the cell less able to
// lose members than it was, and the end must have no dead voter that could be replaced.
func TestNextRepair(t *testing.T) {
	const after = time.Minute
	kinds := []struct {
		name  string
		voter bool
		pulse Liveness
	}{
		{"well", true, Liveness{true, time.Hour}}, // the leader is one of these
		{"back", true, Liveness{true, 0}},         // was away until now
		{"away", true, Liveness{false, after - 1}},
		{"dead", true, Liveness{false, after}},
		{"older", true, Liveness{false, 2 * after}}, // longer dead
		{"waits", false, Liveness{true, after}},
		{"fresh", false, Liveness{true, after - 1}},
		{"lost", false, Liveness{false, time.Hour}},
	}
	cells, steps := 0, 0
	walk := func(count []int) {
		var servers []raft.Server
		seen := make(map[raft.ServerID]Liveness)
		for k, n := range count {
			for i := range n {
				s := raft.Server{ID: raft.ServerID(fmt.Sprint(kinds[k].name, i, ".x")), Suffrage: raft.Nonvoter}
				if kinds[k].voter {
					s.Suffrage = raft.Voter
				}
				servers = append(servers, s)
				seen[s.ID] = kinds[k].pulse
			}
		}
		tally := func() (voters, alive, dead, waiting int) {
			for _, s := range servers {
				m := seen[s.ID]
				switch {
				case s.Suffrage != raft.Voter && m.Answers && m.Lasts >= after:
					waiting++
				case s.Suffrage != raft.Voter:
				case m.Answers:
					voters, alive = voters+1, alive+1
				default:
					voters++
					if m.Lasts >= after {
						dead++
					}
				}
			}
			return
		}
		majority := func(n int) int { return n/2 + 1 }
		history := fmt.Sprint(count)
		cells++
		for {
			voters, alive, dead, waiting := tally()
			r := nextRepair(servers, seen, after, false)
			if r == (repairStep{}) {
				if dead > 0 && alive >= majority(voters) && (waiting > 0 || voters%2 == 0) {
					t.Fatalf("%s: %d of %d voters stay dead, %d wait", history, dead, voters, waiting)
				}
				return
			}
			steps++
			history += ", " + r.String()
			if alive < majority(voters) || dead == 0 {
				t.Fatalf("%s: with %d of %d alive, %d dead", history, alive, voters, dead)
			}
			i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == r.server })
			if m := seen[r.server]; m.Lasts < after || m.Answers != r.promote || r.promote == (servers[i].Suffrage == raft.Voter) {
				t.Fatalf("%s: that one is %+v", history, m)
			}
			if r.promote {
				servers[i].Suffrage = raft.Voter
			} else {
				servers = slices.Delete(servers, i, i+1)
			}
			nowVoters, nowAlive, _, _ := tally()
			if spare, now := alive-majority(voters), nowAlive-majority(nowVoters); now < 0 || now < spare {
				t.Fatalf("%s: %d of the living could be lost, now %d", history, spare, now)
			}
			if bears, now := voters-majority(voters), nowVoters-majority(nowVoters); now < bears {
				t.Fatalf("%s: with all of them up, %d could be lost, now %d", history, bears, now)
			}
		}
	}
	var choose func(count []int, voters, others int)
	choose = func(count []int, voters, others int) {
		k := len(count)
		if k == len(kinds) {
			if count[0] > 0 {
				walk(count)
			}
			return
		}
		left := &others
		if kinds[k].voter {
			left = &voters
		}
		for n := range *left + 1 {
			*left -= n
			choose(append(count[:k:k], n), voters, others)
			*left += n
		}
	}
	choose(nil, 9, 3)
	if cells < 10_000 || steps < cells/4 {
		t.Errorf("only %d cells and %d steps", cells, steps)
	}
}

// Who has been dead for longer goes first, and of those who wait the one that has answered for
// longer gets the vote.
func TestNextRepairChooses(t *testing.T) {
	servers := []raft.Server{{ID: "a.1"}, {ID: "b.1"}, {ID: "c.1"}, {ID: "d.1"}, {ID: "e.1"}, {ID: "f.1", Suffrage: raft.Nonvoter}, {ID: "g.1", Suffrage: raft.Nonvoter}}
	seen := map[raft.ServerID]Liveness{
		"a.1": {true, 9}, "b.1": {true, 9}, "c.1": {true, 9}, "d.1": {false, 5}, "e.1": {false, 6}, "f.1": {true, 6}, "g.1": {true, 7},
	}
	for _, want := range []string{"vote of g", "removing e", "vote of f", "removing d"} {
		r := nextRepair(servers, seen, 5, false)
		if !strings.Contains(r.String(), want) {
			t.Fatalf("%v, want %s", r, want)
		}
		i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == r.server })
		servers[i].Suffrage = raft.Voter
		if !r.promote {
			servers = slices.Delete(servers, i, i+1)
		}
	}
}

// Members that never come back go when they are dead, with or without a vote, as long as a majority
// lives. Nobody gets a vote that way.
func TestNextRepairOfDiskless(t *testing.T) {
	servers := []raft.Server{{ID: "a.1"}, {ID: "b.1"}, {ID: "c.1"}, {ID: "d.1", Suffrage: raft.Nonvoter}, {ID: "e.1", Suffrage: raft.Nonvoter}}
	for _, c := range []struct {
		seen [5]Liveness
		want repairStep
	}{
		{[5]Liveness{{true, 9}, {true, 9}, {true, 9}, {true, 9}, {true, 9}}, repairStep{}},
		{[5]Liveness{{true, 9}, {true, 9}, {false, 5}, {true, 9}, {true, 9}}, repairStep{server: "c.1"}},
		{[5]Liveness{{true, 9}, {true, 9}, {false, 4}, {true, 9}, {true, 9}}, repairStep{}},
		{[5]Liveness{{true, 9}, {true, 9}, {true, 9}, {false, 5}, {false, 6}}, repairStep{server: "e.1"}},
		{[5]Liveness{{true, 9}, {false, 9}, {false, 9}, {true, 9}, {false, 9}}, repairStep{}},
	} {
		seen := make(map[raft.ServerID]Liveness)
		for i, s := range servers {
			seen[s.ID] = c.seen[i]
		}
		if got := nextRepair(servers, seen, 5, true); got != c.want {
			t.Errorf("%v: %+v, want %+v", c.seen, got, c.want)
		}
	}
}

// A repairer counts looks, not minutes, so that a leader that stood still takes nobody for dead;
// and while it hears from no majority it has seen nothing.
func TestWatchman(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		w := &repairer{term: lead.term.Load()}
		want := func(when string, looked bool, lasts time.Duration) {
			t.Helper()
			time.Sleep(10 * time.Second) // passes between looks
			if got := w.updateLiveness(time.Second); got != looked {
				t.Errorf("%s: look = %v", when, got)
			}
			for _, n := range b.nodes {
				if p := w.liveness[n.Server]; p != (Liveness{true, lasts}) {
					t.Errorf("%s: %s is %+v", when, n.Server, p)
				}
			}
		}
		want("at first", true, 0)
		want("a while later", true, time.Second)
		lead.partition(true)
		want("alone", false, time.Second)
	})
}
