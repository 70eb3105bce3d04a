package votes

import (
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/rule"
)

// replica is one member of a cell without disks. Its state is an upper-case letter for a voter and
// a lower-case letter for a nonvoter:
//
//	T  reachable, and has passed its trial
//	U  reachable, and on trial
//	C  closing
//	Q  unreachable, but not for long enough to be demoted
//	S  unreachable for long enough to be demoted
//	D  unreachable for AutoReplace
//
// Its zone is a letter, or '-' for a member without a zone.
type replica struct{ state, zone byte }

func (r replica) votes() bool { return r.state < 'a' }

// is reports whether the replica has one of the states, as a voter or as a nonvoter.
func (r replica) is(states string) bool {
	for i := range len(states) { // For so few letters, this is faster than strings.IndexByte.
		if states[i] == r.state&^0x20 {
			return true
		}
	}
	return false
}

// become changes the state of the replica, but not whether it votes.
func (r *replica) become(state byte) { r.state = state | r.state&0x20 }

// What a Raft leader knows grows in these stages after its election.
const (
	knowsNothing    = iota
	knowsZones      // the reachable members have reported their zones and trials
	knowsCandidates // the nonvoters have shown that they keep up
	knowsUptimes    // the reachable members have responded for returnHeartbeats
)

// fleet is a cell without disks, in the order of the Raft configuration.
type fleet struct {
	all                 [9]replica
	size, leader, stage int8
}

func (f *fleet) members() []replica { return f.all[:f.size] }

// String marks the Raft leader with an asterisk.
func (f fleet) String() string {
	var words []string
	for i, r := range f.members() {
		words = append(words, string([]byte{r.state, r.zone}))
		if i == int(f.leader) {
			words[i] += "*"
		}
	}
	if f.stage != knowsUptimes {
		words = append(words, fmt.Sprint("stage ", f.stage))
	}
	return "[" + strings.Join(words, " ") + "]"
}

func (f fleet) count(match func(replica) bool) (n int) {
	for _, r := range f.members() {
		if match(r) {
			n++
		}
	}
	return n
}

func (f fleet) countStates(states string) int {
	return f.count(func(r replica) bool { return r.is(states) })
}

// spare returns how many more voters may fail if only the matching voters work. It is negative
// without a quorum.
func (f fleet) spare(works func(replica) bool) int {
	return f.count(func(r replica) bool { return r.votes() && works(r) }) - (f.count(replica.votes)/2 + 1)
}

func (f fleet) spareNow() int { return f.spare(func(r replica) bool { return r.is("TUC") }) }

func (f fleet) spareAfterClosing() int { return f.spare(func(r replica) bool { return r.is("TU") }) }

// survival is what a cell survives if the Raft leader does nothing more. Closing voters count as
// lost, because they stop whether they are removed or not.
type survival struct {
	members int  // how many more voters may fail
	anyZone bool // the replicas run in at least three zones, and any one zone may fail
	trials  bool // all voters on trial may crash together
}

func (f fleet) survival() survival {
	s := survival{members: f.spareAfterClosing()}
	s.trials = f.spare(func(r replica) bool { return r.is("T") }) >= 0
	zones := 0
	for zone := byte('a'); zone <= 'd'; zone++ {
		if f.spare(func(r replica) bool { return r.is("TU") && r.zone != zone }) < 0 {
			return s
		}
		zones += min(1, f.count(func(r replica) bool { return r.is("TU") && r.zone == zone }))
	}
	s.anyZone = zones >= 3
	return s
}

// bestSurvival tries every set of voters among the replicas that have passed their trial. It
// prefers surviving a zone to surviving more members, as docs/members.md does.
func (f fleet) bestSurvival() (best survival) {
	f = f.without(func(r replica) bool { return !r.is("T") })
	for set := 1; set < 1<<f.size; set++ {
		for i := range f.members() {
			f.all[i].state = "tT"[set>>i&1]
		}
		s := f.survival()
		if f.count(replica.votes) <= rule.VotersMax && (s.anyZone && !best.anyZone || s.anyZone == best.anyZone && s.members > best.members) {
			best = s
		}
	}
	return best
}

func (f fleet) without(drop func(replica) bool) fleet {
	kept := fleet{stage: f.stage}
	for i, r := range f.members() {
		if i == int(f.leader) {
			kept.leader = kept.size
		}
		if !drop(r) {
			kept.all[kept.size] = r
			kept.size++
		}
	}
	return kept
}

// elections returns the cells in which another voter has just become the Raft leader. To keep the
// search small, that is the first or the last voter that can lead.
func (f fleet) elections() (after []fleet) {
	old := f.leader
	f.stage = knowsNothing
	for i, r := range f.members() {
		if r.is("SD") {
			f.all[i].become('Q') // A new Raft leader counts from zero.
		}
	}
	for i, r := range f.members() {
		if r.votes() && r.is("TU") && i != int(old) {
			f.leader = int8(i)
			after = append(after[:min(len(after), 1)], f)
		}
	}
	return after
}

// failures returns the cells that keep their quorum after one more member or one zone has failed.
func (f fleet) failures() (after []fleet) {
	fail := func(hit func(int, replica) bool) {
		g := f
		for i, r := range g.members() {
			if hit(i, r) && r.is("TUC") {
				g.all[i].become('Q')
			}
		}
		switch {
		case g == f || g.spareNow() < 0:
		case g.all[g.leader].is("Q"):
			after = append(after, g.elections()...)
		default:
			after = append(after, g)
		}
	}
	for victim := range f.members() {
		fail(func(i int, _ replica) bool { return i == victim })
	}
	for zone := byte('a'); zone <= 'd'; zone++ {
		fail(func(_ int, r replica) bool { return r.zone == zone })
	}
	return after
}

// later returns the cell after the next of its timers has expired, in the order of the default
// settings. It returns f if no timer runs.
func (f fleet) later() fleet {
	for _, timer := range []struct {
		from, to byte
		stage    int8
	}{{'Q', 'S', knowsCandidates}, {'C', 'Q', knowsUptimes}, {'U', 'T', knowsUptimes}, {'S', 'D', knowsUptimes}} {
		if f.stage < timer.stage {
			f.stage++
			return f
		}
		before := f
		for i, r := range f.members() {
			if r.is(string(timer.from)) {
				f.all[i].become(timer.to)
			}
		}
		if f != before {
			break
		}
	}
	return f
}

func fleetID(i int) raft.ServerID { return raft.ServerID("012345678"[i : i+1]) }

// table returns what the Raft leader knows. It reuses rows.
func (f fleet) table(expect int, rows []Member) Table {
	t := Table{Rules: testRules(true, expect), Now: testNow, Opened: testNow, Checked: true, Leader: fleetID(int(f.leader))}
	t.AutoReplace, t.Members = 150*testHeartbeat, rows[:0]
	if f.stage >= knowsCandidates {
		t.Opened = testNow.Add(-time.Hour)
	}
	uptime := []time.Duration{0, 1, keptUpRounds, returnHeartbeats}[f.stage] * testHeartbeat
	for i, r := range f.members() {
		m := Member{ID: fleetID(i), Voter: r.votes(), Leaves: r.is("C"), Heard: true, Observed: true}
		m.Answers, m.Lasts = r.is("TUC"), uptime
		switch {
		case r.is("Q"):
			m.Silent, m.Lasts = 3*testHeartbeat, 0
		case r.is("S"):
			m.Silent, m.Lasts = time.Hour, demoteAfter
		case r.is("D"):
			m.Silent, m.Lasts = time.Hour, t.AutoReplace
		case f.stage >= knowsCandidates:
			m.KeptUp = keptUpRounds
		}
		if m.ID == t.Leader || f.stage == knowsUptimes || f.stage >= knowsZones && m.Answers {
			m.WantsVote, m.TrialEnds = true, testNow
			if r.zone != '-' {
				m.Zone = "abcd"[r.zone-'a':][:1]
			}
			if r.is("U") {
				m.TrialEnds = testNow.Add(time.Hour)
			}
		}
		t.Members = append(t.Members, m)
	}
	return t
}

// canonical renames the zones in the order of their first members. The rules ignore the names of
// zones, so the search needs only one of the cells that differ in nothing else.
func (f fleet) canonical() fleet {
	var names [4]byte
	next := byte('a')
	for i, r := range f.members() {
		if r.zone == '-' {
			continue
		}
		if names[r.zone-'a'] == 0 {
			names[r.zone-'a'] = next
			next++
		}
		f.all[i].zone = names[r.zone-'a']
	}
	return f
}
