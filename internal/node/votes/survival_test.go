package votes

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var fleetMembers = flag.Int("fleet-members", 0,
	"the largest cell with zones that TestVotesMaximizeSurvival searches, at most 9; by default 4, or 6 with "+slow.Variable)

// The search counts these findings.
const (
	losesQuorum     = "a change or a closing voter costs the quorum"
	neverSettles    = "the changes never end"
	lowersMembers   = "a change lowers the tolerated failures for no gain"
	tradesMembers   = "a change lowers the tolerated failures to survive a zone"
	exposesZone     = "a demotion or removal makes a zone critical"
	passesZone      = "a promotion makes a zone critical until the next changes"
	trialsKeepZone  = "a promotion makes a zone critical until a trial ends"
	keepsZone       = "a promotion makes a zone critical for longer"
	exposesTrials   = "a change makes the quorum depend on voters on trial"
	fillsWithTrials = "the quorum comes to depend on voters on trial because fewer than Expect voters respond"
	trustsClosing   = "the quorum comes to depend on voters on trial because closing voters count as stable"
	waitsMembers    = "the cell waits for AutoReplace although it could tolerate more failures"
	waitsZone       = "the cell waits for AutoReplace although it could survive any zone"
	endsWorse       = "the final voters are not the best"
	readyTooEarly   = "a new member is ready before the change that lets a voter fail"
	waitsInVain     = "a new member waits although no change would help"
	votesTooEarly   = "a promotion leaves a cell in which no voter may fail"
)

type finding struct {
	count, weight int
	example       string
}

// survivalSearch visits every cell that follows from the given cells through membership changes,
// time, and one further failure.
type survivalSearch struct {
	expect   int
	rows     []Member
	marks    map[fleet]uint8
	recovers map[fleet]bool // the results of comesToTolerateFailure
	visited  []fleet
	changes  int
	findings map[string]finding
}

// note counts a finding, and keeps its smallest example.
func (s *survivalSearch) note(what string, path ...fleet) {
	f, old := path[0], s.findings[what]
	weight := 100*int(f.size) + 10*(int(f.size)-f.countStates("T")) + knowsUptimes - int(f.stage)
	if old.count == 0 || weight < old.weight {
		old.weight, old.example = weight, fmt.Sprint(path)
	}
	old.count++
	s.findings[what] = old
}

// steps returns the cells that can follow f through one decision of the Raft leader. The requests
// of closing members and the automatic changes can come in any order.
func (s *survivalSearch) steps(f fleet) (after []fleet) {
	t := f.table(s.expect, s.rows)
	ask := func(r Request) Action {
		r.Began = testNow.Add(-2 * testHeartbeat)
		c, err := Next(t, r)
		if err != nil || c.Do == Nothing || c.Do == Wait {
			return c.Do
		}
		g, changed := f, int(c.Server[0]-'0')
		switch c.Do {
		case HandOver:
			after = append(after, f.elections()...)
			return c.Do
		case Promote:
			g.all[changed].state &^= 0x20
		case Demote:
			g.all[changed].state |= 0x20
		case Remove:
			g.all[changed].state = 0
			g = g.without(func(r replica) bool { return r.state == 0 })
		}
		after = append(after, g)
		return c.Do
	}
	ask(Request{})
	for i, r := range f.members() {
		if r.is("C") && ask(Request{Goal: Leave, Server: fleetID(i)}) == Nothing {
			ask(Request{Goal: Removal, Server: fleetID(i)})
		}
	}
	return after
}

// settle follows the changes that need no timer.
func (s *survivalSearch) settle(f fleet) fleet {
	for range 20 {
		after := s.steps(f)
		if len(after) == 0 {
			break
		}
		f = after[len(after)-1]
	}
	return f
}

// checkStep compares a change with doing nothing.
func (s *survivalSearch) checkStep(f, g fleet) {
	s.changes++
	before, after := f.survival(), g.survival()
	promotes := g.count(replica.votes) > f.count(replica.votes)
	if g.spareNow() < 0 || !g.all[g.leader].votes() {
		s.note(losesQuorum, f, g)
	}
	if after.members < before.members {
		if end := s.settle(g); !before.anyZone && end.survival().anyZone {
			s.note(tradesMembers, f, g, end)
		} else {
			s.note(lowersMembers, f, g, end)
		}
	}
	if before.anyZone && !after.anyZone {
		switch end := s.settle(g); {
		case !promotes:
			s.note(exposesZone, f, g, end)
		case end.survival().anyZone:
			s.note(passesZone, f, g, end)
		case !end.survival().trials || end.countStates("U") > 1:
			s.note(trialsKeepZone, f, g, end)
		default:
			s.note(keepsZone, f, g, end)
		}
	}
	if before.trials && !after.trials {
		switch {
		case promotes && f.count(func(r replica) bool { return r.votes() && r.is("TU") }) < s.expect:
			s.note(fillsWithTrials, f, g)
		case promotes && f.count(func(r replica) bool { return r.state == 'C' }) > 0:
			s.note(trustsClosing, f, g, s.settle(g))
		default:
			s.note(exposesTrials, f, g)
		}
	}
	if promotes && g.spareNow() < 1 && g.countStates("TU") >= 3 && g.count(replica.votes) > 2 {
		s.note(votesTooEarly, f, g)
	}
}

// checkReady compares the Raft leader's decision on readiness with what becomes of the cell.
func (s *survivalSearch) checkReady(f fleet) {
	spare := f.spareAfterClosing()
	if spare >= 1 && f.stage < knowsUptimes {
		return // In such a cell the decision needs no knowledge, so one stage stands for all.
	}
	t := f.table(s.expect, s.rows)
	alive := make([]raft.ServerID, 0, len(f.all))
	for i, r := range f.members() {
		if r.state == 't' && f.spareNow() < 1 && t.RefusesVote(fleetID(i)) {
			s.note(readyTooEarly, f)
		}
		if r.is("TUC") {
			alive = append(alive, fleetID(i))
		}
	}
	for i, r := range f.members() {
		if r.state == 'Q' { // In the worst case, the Raft leader has not noticed the failure yet.
			t.Members[i].Answers, t.Members[i].Silent = true, 0
		}
	}
	switch ready := t.IsReady(t.Leader, alive); {
	case ready && spare < 1 && s.comesToTolerateFailure(f):
		s.note(readyTooEarly, f)
	case !ready && (spare >= 1 || spare == 0 && !s.comesToTolerateFailure(f)):
		s.note(waitsInVain, f)
	}
}

// comesToTolerateFailure reports whether time and the Raft leader's changes lead to a cell in which
// a voter may fail.
func (s *survivalSearch) comesToTolerateFailure(f fleet) bool {
	if f.spareAfterClosing() >= 1 {
		return true
	}
	result, known := s.recovers[f]
	if !known {
		s.recovers[f] = false // This ends the recursion at a cell that stays as it is.
		result = s.comesToTolerateFailure(append(s.steps(f), f.later())[0].canonical())
		s.recovers[f] = result
	}
	return result
}

// checkRest compares a cell in which the Raft leader has nothing to do with the best possible cell.
func (s *survivalSearch) checkRest(f fleet) {
	if f.stage < knowsUptimes || f.countStates("UCQ") > 0 {
		return
	}
	has, best := f.survival(), f.bestSurvival()
	switch {
	case has.members >= best.members && (has.anyZone || !best.anyZone):
	case f.countStates("S") == 0:
		s.note(endsWorse, f)
	case has.members < best.members:
		s.note(waitsMembers, f)
	case has.members == best.members: // Otherwise the cell would have to give up tolerated failures.
		s.note(waitsZone, f)
	}
}

func (s *survivalSearch) visit(f fleet) {
	const onPath, done = 1, 2
	f = f.canonical()
	if s.marks[f] == onPath {
		s.note(neverSettles, f)
	}
	if s.marks[f] != 0 {
		return
	}
	s.marks[f], s.visited = onPath, append(s.visited, f)
	s.checkReady(f)
	after := s.steps(f)
	for _, g := range after {
		s.checkStep(f, g)
		s.visit(g)
	}
	if len(after) == 0 {
		s.checkRest(f)
		if g := f.later(); g.spareNow() < 0 {
			s.note(losesQuorum, f, g)
		} else if g != f {
			s.visit(g)
		}
	}
	s.marks[f] = done
}

// run starts from every cell that has a quorum, and whose members have the given states and zones.
// It tries each cell in two orders: with the Raft leader and the voters first, and with them last.
func (s *survivalSearch) run(states, zones string, size int) (starts int) {
	var kinds []replica
	for _, state := range []byte(states) {
		for _, zone := range []byte(zones) {
			kinds = append(kinds, replica{state, zone})
		}
	}
	var grow func(f fleet, kinds []replica)
	grow = func(f fleet, kinds []replica) {
		if f.spareNow() >= 0 && f.count(replica.votes) <= rule.VotersMax+1 {
			reversed := f
			slices.Reverse(reversed.members())
			reversed.leader = f.size - 1
			s.visit(f)
			s.visit(reversed)
			starts += 2
		}
		for i := 0; i < len(kinds) && int(f.size) < size; i++ {
			g := f
			g.all[g.size] = kinds[i]
			g.size++
			grow(g, kinds[i:])
		}
	}
	s.rows, s.marks, s.findings = make([]Member, size), make(map[fleet]uint8), make(map[string]finding)
	grow(fleet{all: [9]replica{{'T', zones[0]}}, size: 1, stage: knowsUptimes}, kinds)
	for _, f := range s.visited { // The range does not include the cells that this loop adds.
		for _, g := range f.failures() {
			s.visit(g)
		}
	}
	return starts
}

// In a cell without disks, no membership change makes the cell survive less than before, the
// changes end with the best voters, and a new member waits exactly while a pending change would let
// one more voter fail.
//
// The search starts from every cell of up to six members in zones, or nine without zones. It follows the
// Raft leader's changes, the timers, and one further failure of a member or a zone. Without
// CHUBBYTEST_SLOW, the cells have two members fewer. -fleet-members sets another size.
func TestVotesMaximizeSurvival(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	size := 4
	if os.Getenv(slow.Variable) != "" {
		size = 6
	}
	// docs/members.md describes these exceptions, apart from trustsClosing. That one matters only if a
	// new replica crashes just as several voters close.
	accepted := []string{tradesMembers, passesZone, trialsKeepZone, fillsWithTrials, trustsClosing}
	for _, c := range []struct {
		name, states, zones string
		expect, more        int
	}{
		{"no zones", "TUCStucs", "-", 3, 3},
		{"three zones", "TCSt", "abc", 3, 0},
		{"trials", "TUStu", "abc", 3, 0},
		{"trials with Expect 5", "TUStu", "abc", 5, 0},
		{"four zones", "TSt", "abcd", 3, 0},
		{"some without a zone", "TSt", "abc-", 3, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := survivalSearch{expect: c.expect, recovers: make(map[fleet]bool)}
			starts := s.run(c.states, c.zones, min(cmp.Or(*fleetMembers, size)+c.more, len(fleet{}.all)))
			t.Logf("%d starts, %d cells, %d changes", starts, len(s.visited), s.changes)
			for _, what := range slices.Sorted(maps.Keys(s.findings)) {
				report := t.Errorf
				if slices.Contains(accepted, what) {
					report = t.Logf
				}
				report("%d times %s: %s", s.findings[what].count, what, s.findings[what].example)
			}
		})
	}
}
