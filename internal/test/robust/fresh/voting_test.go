package fresh

import (
	"fmt"
	"math/bits"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/votes"
)

// This file models a bootstrapped cell: Raft's elections, entries and membership changes, while
// disks are lost and replaced by empty ones. Servers 0, 1 and 2 are the first disks of the pods a,
// b and c. Servers 3 and 4 are replacements.

const (
	serversMost = 5
	logMost     = 8
	termsMost   = 3
)

// entry is a log entry. The high byte is the term. The low byte is the kind: 0 for a barrier,
// aWrite for a write, or voters for a membership change.
type entry uint16

const (
	aWrite entry = 1
	voters entry = 0x80 // combined with one bit for each voter
)

func (e entry) term() uint8 { return uint8(e >> 8) }

// book is a raft log.
type book struct {
	n uint8
	e [logMost]entry
}

func (b *book) add(e entry) {
	b.e[b.n] = e
	b.n++
}

func (b *book) voters() uint8 {
	for i := int(b.n) - 1; i >= 0; i-- {
		if b.e[i]&voters != 0 {
			return uint8(b.e[i] & 0x1f)
		}
	}
	return 0
}

func (b *book) last() uint8 {
	if b.n == 0 {
		return 0
	}
	return b.e[b.n-1].term()
}

// server is one disk and the Raft instance that uses it.
type server struct {
	there  bool
	pod    uint8
	term   uint8
	vote   uint8 // 1 + the index of the server that got the vote; 0 = none
	log    book
	backed uint8 // one bit for each vote received in this term; 0 = not a candidate
}

// termLeader is the leader of one term. Every message that it sends is a prefix of its log, so the
// log stands for all its messages, including late and duplicated ones.
type termLeader struct {
	leader uint8 // 1 + the index of the server; 0 = none
	leads  bool  // the server still believes that it is the leader
	log    book
	has    [serversMost]uint8 // how much of the log each server has acknowledged
	done   uint8              // the commit index
}

// cellState is one state of the voting model.
type cellState struct {
	server [serversMost]server
	terms  [termsMost + 1]termLeader
	safe   book           // the committed entries, which a client may have seen acknowledged
	since  [logMost]uint8 // by entry: the first term in which it was committed
	writes uint8
	lost   uint8
	broken fault
}

// fault is a safety violation.
type fault uint8

const (
	twoLeaders fault = 1 + iota
	lostEntry
)

// voting is the voting model, with its bounds and mutations (deliberate bugs).
type voting struct {
	terms, writes, lost uint8
	silent              bool // a replaced disk is only unreachable, not lost, and its server keeps running

	sameID bool // mutation: a replacement disk inherits the vote of the old disk
	swap   bool // mutation: one entry both removes the old server and adds the new one
	hasty  bool // mutation: membership changes before an entry of the term is committed
}

func (voting) first() (s cellState) {
	for i := range 3 {
		s.server[i] = server{there: true, pod: uint8(i)}
		s.server[i].log.add(voters | 7)
	}
	s.safe = s.server[0].log
	return s
}

func (m voting) next(s cellState, emit emit[cellState]) {
	if s.broken != 0 {
		return
	}
	then := func(t cellState, text string, i, j int) {
		t.forget()
		emit(t, false, text, int(t.server[i].pod), int(t.server[j].pod))
	}
	for i := range s.server {
		if s.server[i].there {
			m.lose(s, i, then)
			m.stand(s, i, then)
			m.vote(s, i, then)
		}
	}
	for term := uint8(1); term <= m.terms; term++ {
		if s.terms[term].leader != 0 {
			m.send(s, term, then)
		}
		if s.terms[term].leads && s.terms[term].log.n < logMost {
			m.offer(s, term, then)
		}
	}
}

type after func(t cellState, text string, i, j int)

// lose gives the pod of server i an empty disk.
func (m voting) lose(s cellState, i int, then after) {
	v := s.safe.voters()
	left := v &^ (1 << i)
	for k := range s.server {
		if !s.server[k].there {
			left &^= 1 << k
		}
	}
	if s.lost == m.lost || 2*bits.OnesCount8(left) <= bits.OnesCount8(v) {
		return
	}
	t := s
	t.lost++
	if m.sameID {
		t.server[i] = server{there: true, pod: s.server[i].pod}
		t.depose(i)
		then(t, "$i loses its disk, and goes on by its name", i, i)
		return
	}
	for k := 3; k < serversMost; k++ {
		if s.server[k] == (server{}) {
			t.server[k] = server{there: true, pod: s.server[i].pod}
			if !m.silent {
				t.server[i] = server{pod: s.server[i].pod}
				t.depose(i)
			}
			then(t, "$i has a fresh disk", i, i)
			return
		}
	}
}

// depose makes server i step down as leader.
func (s *cellState) depose(i int) {
	for term := range s.terms {
		if r := &s.terms[term]; int(r.leader) == i+1 {
			r.leads, r.has, r.done = false, [serversMost]uint8{}, 0
		}
	}
}

// stand makes server i a candidate, or the leader if it has enough votes.
func (m voting) stand(s cellState, i int, then after) {
	me, v := s.server[i], s.server[i].log.voters()
	if me.backed != 0 && 2*bits.OnesCount8(me.backed&v) > bits.OnesCount8(v) {
		t := s
		r := &t.terms[me.term]
		switch {
		case r.leader != 0:
			t.broken = twoLeaders
		case !s.knows(i):
			t.broken = lostEntry
		case me.log.n == logMost:
			return
		default:
			*r = termLeader{leader: uint8(i + 1), leads: true}
			t.server[i].backed = 0
			t.propose(me.term, 0)
		}
		then(t, "$i leads", i, i)
	}
	for _, r := range s.terms {
		if r.leads && int(r.leader) == i+1 {
			return
		}
	}
	if v>>i&1 != 0 && me.term < m.terms {
		t := s
		t.server[i].term++
		t.server[i].vote, t.server[i].backed = uint8(i+1), 1<<i
		then(t, "$i stands for election", i, i)
	}
}

// knows reports whether server i has every entry that was committed in earlier terms.
func (s *cellState) knows(i int) bool {
	me := &s.server[i]
	for k := range s.safe.n {
		if s.since[k] < me.term && (k >= me.log.n || me.log.e[k] != s.safe.e[k]) {
			return false
		}
	}
	return true
}

// vote emits the votes that server i can grant.
func (m voting) vote(s cellState, i int, then after) {
	me := &s.server[i]
	for c := range s.server {
		who := &s.server[c]
		if c == i || who.backed == 0 || who.log.voters()>>i&1 == 0 || who.term < me.term || who.term == me.term && me.vote != 0 ||
			who.log.last() < me.log.last() || who.log.last() == me.log.last() && who.log.n < me.log.n {
			continue
		}
		t := s
		if who.term > me.term {
			t.depose(i)
		}
		t.server[i].term, t.server[i].vote, t.server[i].backed = who.term, uint8(c+1), 0
		t.server[c].backed |= 1 << i
		then(t, "$i votes for $j", i, c)
	}
}

// send delivers a leader's log, possibly late.
func (m voting) send(s cellState, term uint8, then after) {
	r := &s.terms[term]
	for i := range s.server {
		me := &s.server[i]
		if int(r.leader) == i+1 || !me.there || me.term > term || i < 3 && r.log.voters()>>i&1 == 0 ||
			me.term == term && me.log == r.log && (!r.leads || r.has[i] == r.log.n) {
			continue
		}
		t := s
		if term > me.term {
			t.depose(i)
			t.server[i].vote = 0
		}
		t.server[i].term, t.server[i].backed, t.server[i].log = term, 0, r.log
		if r.leads {
			t.terms[term].has[i] = r.log.n
			t.commit(term)
		}
		then(t, "$i hears all from $j", i, int(r.leader-1))
	}
}

// propose appends an entry to the log of a term's leader.
func (s *cellState) propose(term uint8, e entry) {
	r := &s.terms[term]
	l := &s.server[r.leader-1]
	l.log.add(entry(term)<<8 | e)
	r.log, r.has[r.leader-1] = l.log, l.log.n
	s.commit(term)
}

// commit advances the commit index of a term's leader.
func (s *cellState) commit(term uint8) {
	r := &s.terms[term]
	v := r.log.voters()
	for k := r.log.n; k > r.done && r.log.e[k-1].term() == term; k-- {
		have := 0
		for i, n := range r.has {
			if n >= k && v>>i&1 != 0 {
				have++
			}
		}
		if 2*have <= bits.OnesCount8(v) {
			continue
		}
		r.done = k
		for i := range k {
			if i < s.safe.n && s.safe.e[i] != r.log.e[i] {
				s.broken = lostEntry
			}
			if s.since[i] == 0 || term < s.since[i] {
				s.since[i] = term
			}
		}
		if k > s.safe.n {
			s.safe = book{n: k}
			copy(s.safe.e[:k], r.log.e[:k])
		}
		return
	}
}

// offer emits the writes and member replacements that a term's leader can propose.
func (m voting) offer(s cellState, term uint8, then after) {
	r := &s.terms[term]
	l, v := int(r.leader-1), r.log.voters()
	offer := func(e entry, text string, i int) {
		t := s
		if e == aWrite {
			t.writes++
		}
		t.propose(term, e)
		then(t, text, l, i)
	}
	if s.writes < m.writes {
		offer(aWrite, "$i offers a write", l)
	}
	settled := r.done > 0
	for _, e := range r.log.e[r.done:r.log.n] {
		settled = settled && e&voters == 0
	}
	if !settled && !m.hasty {
		return
	}
	for i := 3; i < serversMost; i++ {
		if !s.server[i].there || v>>i&1 != 0 {
			continue
		}
		old := -1
		for k := range i {
			if s.server[k].pod == s.server[i].pod && v>>k&1 != 0 {
				old = k
			}
		}
		switch {
		case old == l:
		case old >= 0 && m.swap:
			offer(voters|entry(v&^(1<<old)|1<<i), "$i offers the fresh disk of $j for the old one", i)
		case old >= 0 && s.grants(v, old):
			offer(voters|entry(v&^(1<<old)), "$i offers to remove the old disk of $j", i)
		case old < 0 && r.has[i] >= max(r.done, 1):
			offer(voters|entry(v|1<<i), "$i offers a vote for the fresh disk of $j", i)
		}
	}
}

// grants reports whether votes.Claim.Check lets a leader replace member old, when the voters are v.
// The leader knows only that the member is unreachable.
func (s *cellState) grants(v uint8, old int) bool {
	const after = time.Minute
	id := func(i int) raft.ServerID { return raft.ServerID(fmt.Sprint(pods[s.server[i].pod], ".", i)) }
	table := votes.Table{Rules: votes.Rules{AutoReplace: after}, Checked: true}
	for i := range s.server {
		if v>>i&1 != 0 {
			seen := votes.Liveness{Answers: s.server[i].there && i != old, Lasts: after}
			table.Members = append(table.Members, votes.Member{ID: id(i), Voter: true, Liveness: seen})
		}
	}
	_, err := votes.Claim{Old: id(old)}.Check(table)
	return err == nil
}

// forget drops the state of leaders whose messages no server will accept again. It keeps the fact
// that the term had a leader.
func (s *cellState) forget() {
	oldest := uint8(termsMost)
	for _, v := range s.server {
		if v.there {
			oldest = min(oldest, v.term)
		}
	}
	for term := range oldest {
		if r := &s.terms[term]; r.leader != 0 && !r.leads {
			*r = termLeader{leader: 1}
		}
	}
}

func (voting) bad(s cellState) string {
	return [...]string{"", "two leaders in one term", "a committed entry is lost"}[s.broken]
}

// good accepts every state, because the model has too few terms to check liveness. Other tests
// cover liveness.
func (voting) good(cellState) bool { return true }

func (voting) show(s cellState) (text string) {
	for i, v := range s.server {
		if v.there {
			text += fmt.Sprintf("%s%d term %d", pods[v.pod], i, v.term)
			for _, e := range v.log.e[:v.log.n] {
				switch {
				case e&voters != 0:
					text += fmt.Sprintf(" %d:{%05b}", e.term(), e&0x1f)
				case e&aWrite != 0:
					text += fmt.Sprintf(" %d:write", e.term())
				default:
					text += fmt.Sprintf(" %d:-", e.term())
				}
			}
			text += "; "
		}
	}
	return text
}
