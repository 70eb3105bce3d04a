package health

import (
	"cmp"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
)

// survey is what a set of answers says, before anything is said about it.
type survey struct {
	view View

	name     string          // of the cell
	nodes    []chubby.Status // those of the cell that answered, each once, by ID
	strays   []chubby.Probed // those of other cells
	fresh    []chubby.Status // those in no cell
	failed   []chubby.Probed // addresses without an answer that are no member's
	members  []member        // by ID
	leader   *chubby.Status  // nil if it did not answer
	leaderID string          // "" = nobody who answered knows one
}

// member is what is known of one.
type member struct {
	Member
	status *chubby.Status // its own answer, or nil
	err    error          // why it gave none
	silent time.Duration  // since the leader heard from it, if the leader tells
	// wantsVote: it is to get a vote, and has none yet, as it says itself or the leader does.
	wantsVote bool
	cutOff    bool // it answers us, and the leader has not heard from it for long
}

// older reports whether the member runs, with a release that tells no more than that.
func (m member) older() bool { return errors.Is(m.err, chubby.ErrConflict) }

// distrusts reports whether the member runs and lets nobody in who has our secret or certificate.
func (m member) distrusts() bool { return errors.Is(m.err, chubby.ErrPermission) }

// recent is how lately the leader must have heard from a member that counts as running though it did not answer us. The leader asks
// several times in a HeartbeatTimeout.
func (s *survey) recent() time.Duration {
	heartbeat, err := time.ParseDuration(s.leader.Settings["HeartbeatTimeout"])
	if err != nil || heartbeat <= 0 {
		return time.Second
	}
	return 2 * min(heartbeat, time.Minute)
}

func look(answers []chubby.Probed, v View) *survey {
	s := &survey{view: v}
	cells := make(map[string][]chubby.Probed)
	for _, a := range answers {
		switch {
		case a.Err != nil:
			s.failed = append(s.failed, a)
		case a.Status.CellID == "" && len(a.Status.Members) == 0:
			s.fresh = add(s.fresh, a.Status)
		default:
			cells[a.Status.CellID] = append(cells[a.Status.CellID], a)
		}
	}
	var best string
	for id, list := range cells {
		if best == "" || better(list, cells[best]) {
			best = id
		}
	}
	for _, a := range answers {
		if a.Err == nil && a.Status.CellID != best && (a.Status.CellID != "" || len(a.Status.Members) > 0) {
			s.strays = append(s.strays, a)
		}
	}
	for _, a := range cells[best] {
		s.nodes = add(s.nodes, a.Status)
		s.name = a.Status.Cell
	}
	if s.name == "" && len(s.fresh) > 0 {
		s.name = s.fresh[0].Cell
	}
	s.findLeader()
	s.findMembers()
	return s
}

// add keeps one answer of each node, the newest, in the order of their IDs.
func add(list []chubby.Status, s chubby.Status) []chubby.Status {
	i, found := slices.BinarySearchFunc(list, s, func(a, b chubby.Status) int { return cmp.Compare(a.ID, b.ID) })
	if !found {
		return slices.Insert(list, i, s)
	}
	if list[i].AppliedIndex < s.AppliedIndex {
		list[i] = s
	}
	return list
}

// better reports whether a is the cell that is meant rather than b: the one of more nodes, as for dialled clients; of equals the newer.
func better(a, b []chubby.Probed) bool {
	ids := func(list []chubby.Probed) int {
		seen := make(map[string]bool)
		for _, p := range list {
			seen[p.Status.ID] = true
		}
		return len(seen)
	}
	x, y := a[0].Status, b[0].Status
	return cmp.Or(cmp.Compare(ids(a), ids(b)), cmp.Compare(x.Epoch, y.Epoch), cmp.Compare(y.CellID, x.CellID)) > 0
}

// findLeader asks the newest term: who was deposed may not know it yet.
func (s *survey) findLeader() {
	var term uint64
	for i := range s.nodes {
		n := &s.nodes[i]
		switch {
		case n.Role == chubby.RoleStopped || n.LeaderID == "" && n.Role != chubby.RoleLeader || n.Term < term:
			continue
		case n.Role == chubby.RoleLeader:
			s.leaderID = n.ID
		case n.Term > term || s.leaderID == "":
			s.leaderID = n.LeaderID
		}
		term = n.Term
	}
	for i := range s.nodes {
		if n := &s.nodes[i]; n.ID == s.leaderID && n.Role == chubby.RoleLeader {
			s.leader = n
		}
	}
}

// best is the node that knows most: the leader, or else the one with the newest state.
func (s *survey) best() *chubby.Status {
	if s.leader != nil {
		return s.leader
	}
	var best *chubby.Status
	for i := range s.nodes {
		if n := &s.nodes[i]; best == nil || n.AppliedIndex > best.AppliedIndex {
			best = n
		}
	}
	return best
}

func (s *survey) findMembers() {
	best := s.best()
	if best == nil {
		return
	}
	for _, m := range best.Members {
		k := member{Member: Member{ID: m.ID, Addr: m.Addr, Voter: m.Voter, Leader: m.ID == s.leaderID}}
		for i := range s.nodes {
			if s.nodes[i].ID == m.ID {
				k.status = &s.nodes[i]
			}
		}
		k.wantsVote = !m.Voter && (m.WantsVote || k.status != nil && slices.ContainsFunc(k.status.Members, func(own chubby.Member) bool {
			return own.ID == m.ID && own.WantsVote
		}))
		s.failed = slices.DeleteFunc(s.failed, func(p chubby.Probed) bool {
			// A member is at its address, whatever is wrong there: the name of a lost machine goes with it, and its port to others.
			if p.Addr != m.Addr {
				return false
			}
			k.err = p.Err
			return !answered(p.Err)
		})
		heard := false
		if s.leader != nil && m.ID != s.leaderID {
			k.silent = m.LastContact
			heard = m.LastContact < s.recent()
			if m.AppliedIndex < s.leader.CommitIndex {
				k.Behind = s.leader.CommitIndex - m.AppliedIndex
			}
		} else if k.status != nil && k.status.AppliedIndex < k.status.CommitIndex {
			k.Behind = k.status.CommitIndex - k.status.AppliedIndex
		}
		// It may answer us and not reach the leader. Then it has no part in what the cell does.
		k.cutOff = (k.older() || k.status != nil && k.status.Role != chubby.RoleStopped) && !k.Leader && s.leader != nil && k.silent > 10*s.recent()
		k.Answers = (k.older() || k.status != nil && k.status.Role != chubby.RoleStopped) && !k.cutOff || heard || k.Leader
		if !k.Answers && k.silent > 0 {
			k.Silent = span(k.silent)
		}
		s.members = append(s.members, k)
	}
	slices.SortFunc(s.members, func(a, b member) int { return cmp.Compare(a.ID, b.ID) })
	for i := range s.members {
		s.members[i].Note = s.note(s.members[i])
	}
}

// voters counts them, and those that answer.
func (s *survey) voters() (all, answer int) {
	for _, m := range s.members {
		if m.Voter {
			all++
			if m.Answers {
				answer++
			}
		}
	}
	return all, answer
}

// alone reports whether all that is known comes from one follower, which is in touch with a leader that did not answer.
func (s *survey) alone() bool {
	return s.leaderID != "" && s.leader == nil && len(s.nodes) == 1 && len(s.members) > 1 && !slices.ContainsFunc(s.members, member.older)
}

// addrOf gives the address of a member.
func (s *survey) addrOf(id string) string {
	for _, m := range s.members {
		if m.ID == id {
			return m.Addr
		}
	}
	return ""
}

// places joins names of members with the addresses at which they are to be, unless those have the names in them.
func (s *survey) places(ids []string) string {
	var all []string
	for _, id := range ids {
		if host, _, err := net.SplitHostPort(s.addrOf(id)); err == nil && host != id && !strings.HasPrefix(host, id+".") {
			id += " at " + s.addrOf(id)
		}
		all = append(all, id)
	}
	return list(all)
}

// answersAs reports whether the member with this ID answers.
func (s *survey) answersAs(id string) bool {
	return slices.ContainsFunc(s.members, func(m member) bool { return m.ID == id && m.Answers })
}

// waits gives a fresh node that wants the place of the member id, as the leader tells it, or as it answers itself.
func (s *survey) waits(id string) (chubby.FreshNode, bool) {
	if s.leader != nil {
		for _, f := range s.leader.Fresh {
			if f.ID == id {
				return f, true
			}
		}
	}
	for _, n := range s.fresh {
		if n.ID == id {
			return chubby.FreshNode{ID: id}, true
		}
	}
	return chubby.FreshNode{}, false
}

// state says how the cell is.
func (s *survey) state(found []Finding) (State, string) {
	cell := "cell " + Plain(s.name) + ": "
	all, answer := s.voters()
	most := all/2 + 1
	count := plural(answer, "voter answers", "voters answer")
	if all > 1 || answer != 1 {
		count = number(answer) + " of " + plural(all, "voter answers", "voters answer")
	}
	_, lacks, _ := s.widow()
	switch {
	case len(s.nodes) == 0 && len(s.fresh) > 0:
		return Waiting, cell + plural(len(s.fresh), "node answers, and is", "nodes answer, and are") + " in no cell yet"
	case len(s.nodes) == 0 && !slices.ContainsFunc(s.failed, func(p chubby.Probed) bool { return !errors.Is(p.Err, chubby.ErrConflict) }) && len(s.failed) > 0:
		return Partial, plural(len(s.failed), "node answers", "nodes answer") + " with an older release, which does not tell how the cell is"
	case len(s.nodes) == 0:
		if !slices.ContainsFunc(s.failed, func(p chubby.Probed) bool { return !answered(p.Err) }) {
			return Unreachable, "nodes refuse this command at " + plural(len(s.failed), "address", "addresses")
		}
		return Unreachable, "no node answers at " + plural(len(s.failed), "address", "addresses")
	case s.alone(), len(s.members) == 0 && s.leaderID != "": // who has just been taken in does not know the members yet
		return Partial, cell + "this is what " + Plain(s.nodes[0].ID) + " knows; nobody else answered here"
	case s.leaderID == "" && lacks != "":
		return NoMajority, cell + count + ", and " + lacks
	case s.leaderID == "" && answer < most:
		return NoMajority, cell + count + ", " + number(most) + " are needed"
	case s.leaderID == "":
		return NoLeader, cell + count + ", and they have elected nobody"
	}
	if w := s.witness(); all >= 2 && w.votes {
		if all == 2 && w.spares { // it votes as a third node would
			answer++
		}
		all++ // beside more nodes it is about to go, and raises the majority until then
		most = all/2 + 1
	}
	spare := "none more may fail"
	switch left := answer - most; {
	case left == 1:
		spare = "one may fail"
	case left > 1:
		spare = number(left) + " may fail"
	case answer == all:
		spare = "none may fail"
	}
	if i := slices.IndexFunc(found, func(f Finding) bool { return f.Kind == Refused }); i >= 0 {
		return Refusing, cell + found[i].Text
	}
	state := Healthy
	if slices.ContainsFunc(found, func(f Finding) bool { return !f.Advice }) {
		state = Degraded
	}
	return state, cell + count + ", " + spare
}
