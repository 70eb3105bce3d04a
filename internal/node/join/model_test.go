package join

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/transport"
)

// world is one state in a model of three nodes that bootstrap a cell. Node a has the smallest ID.
// Disks are numbered, and a lost disk is replaced by the next number. Responses can be arbitrarily
// old: a node decides on what it heard since its last decision. The search in
// internal/test/robust/fresh covers far more states.
type world struct {
	at    [3]seat
	heard [3][3]seat // heard[i][j] is what node i heard from node j; disk 0 means no response
	led   list       // the first list that became a cell, which may have accepted writes; see count
	again bool       // a second list has become a cell
	lost  uint8      // the number of disks lost so far
}

// seat is the bootstrap state of one node.
type seat struct {
	disk  uint8
	saved list
	does  stage
}

type stage uint8

const (
	saves stage = iota
	bound
	runs
	joined // admitted to the cell that was bootstrapped from the saved list
)

// list is a list of initial members: its epoch, followed by the disk of each node. The zero value
// means no list.
type list [4]uint8

var names = [3]string{"a", "b", "c"}

func server(i int, disk uint8) raft.ServerID { return raft.ServerID(fmt.Sprint(names[i], ".", disk)) }

func (l list) founding() (f storage.Founding) {
	if l == (list{}) {
		return f
	}
	f.Epoch = uint64(l[0])
	for i, disk := range l[1:] {
		f.Servers = append(f.Servers, raft.Server{ID: server(i, disk), Address: "x"})
	}
	return f
}

func listOf(f storage.Founding) (l list) {
	for _, s := range f.Servers {
		l[0], l[1+slices.Index(names[:], transport.NodeID(s.ID))] = uint8(f.Epoch), s.ID[len(s.ID)-1]-'0'
	}
	return l
}

func (s seat) answer(i int) PollResult {
	if s.disk == 0 {
		return PollResult{Err: errors.New("silent")}
	}
	a := leadership.FoundAnswer{Cell: "c", ID: names[i], Server: server(i, s.disk), Peers: names[:], Confirms: true}
	f := s.saved.founding()
	id := CellID("c", f)
	switch {
	case s.does >= runs:
		a.CellID = hex.EncodeToString(id[:])
	case s.does == saves && s.saved != list{}:
		a.Holds = &f
	}
	if s.does == bound || s.does == runs {
		a.Founded = &f
	}
	return PollResult{FoundAnswer: a}
}

// judged caches the results of Planner.NextStep, which is deterministic.
var judged = make(map[[5]seat]Step)

// judge returns the next step of node i, as decided by the real bootstrap rules.
func (w *world) judge(i int) Step {
	key := [5]seat{w.at[i], w.heard[i][0], w.heard[i][1], w.heard[i][2], {disk: uint8(i)}}
	step, ok := judged[key]
	if !ok {
		s := Planner{
			Cell: "c", ID: names[i], Server: server(i, w.at[i].disk), Peers: map[string]string{"a": "a:1", "b": "b:1", "c": "c:1"},
			List: w.at[i].saved.founding(), Bound: w.at[i].does == bound,
		}
		round := make(map[string]PollResult)
		for j, h := range w.heard[i] {
			round[names[j]+":1"] = h.answer(j)
		}
		step = s.NextStep(round, 1)
		judged[key] = step
	}
	return step
}

// next returns all states that are one step away from w. At most faults disks are lost in total.
func (w world) next(faults uint8) (all []world) {
	for i := range 3 {
		if w.lost < faults && w.spare(i) {
			n := w
			n.lost++
			n.at[i], n.heard[i] = seat{disk: w.at[i].disk + 1}, [3]seat{}
			all = append(all, n)
		}
		if w.at[i].does >= runs {
			continue
		}
		for j := range 3 {
			if i != j && w.heard[i][j] != w.at[j] {
				n := w
				n.heard[i][j] = w.at[j]
				all = append(all, n)
			}
		}
		n := w
		n.heard[i] = [3]seat{}
		me := &n.at[i]
		switch step := w.judge(i); step.Do {
		case Save:
			me.saved = listOf(step.List)
		case Bind:
			me.saved, me.does = listOf(step.List), bound
		case Run:
			me.does = runs
			n.count(me.saved)
		case Renew:
			*me = seat{disk: me.disk + 1}
		case Ask: // the Raft leader removes the node's old disk from the cell and admits the new disk
			if id := CellID("c", w.led.founding()); w.led == (list{}) || step.Cell != hex.EncodeToString(id[:]) {
				continue
			}
			me.saved, me.does = w.led, joined
		case Wait:
			continue
		}
		all = append(all, n)
	}
	return all
}

// spare reports whether node i can lose its disk without an operator having to step in. It cannot
// if a quorum has committed to a list of initial members and the loss would break that quorum.
func (w *world) spare(i int) bool {
	for _, s := range w.at {
		here, left := 0, 0
		for k, o := range w.at {
			if o.does >= bound && o.saved == s.saved {
				here++
				if k != i {
					left++
				}
			}
		}
		if s.does >= bound && here >= 2 && left < 2 {
			return false
		}
	}
	return true
}

// count records l as a cell if a quorum of the disks in l is running Raft with that list.
func (w *world) count(l list) {
	have := 0
	for i, s := range w.at {
		if s.does == runs && s.saved == l && s.disk == l[1+i] {
			have++
		}
	}
	switch {
	case have < 2 || w.led == l:
	case w.led == (list{}):
		w.led = l
	default:
		w.again = true
	}
}

// Three nodes that start together never bootstrap two separate cells and never get permanently
// stuck, in whatever order their messages arrive, even if one node loses its disk.
func TestBootstrapModelYieldsExactlyOneCell(t *testing.T) {
	for _, faults := range []uint8{0, 1} {
		first := world{at: [3]seat{{disk: 1}, {disk: 1}, {disk: 1}}}
		number := map[world]int{first: 0}
		worlds := []world{first}
		from := [][]int{nil} // the predecessors of each state, as indexes into worlds
		var good []int
		// Explore all reachable states, using the real bootstrap rules.
		for at := 0; at < len(worlds); at++ {
			w := worlds[at]
			if w.again {
				t.Fatalf("two cells: %+v", w)
			}
			in := 0
			for i, s := range w.at {
				if s.does == bound && s.saved[1+i] != s.disk {
					t.Fatalf("%s, on disk %d, founds in the name of another one: %+v", names[i], s.disk, w)
				}
				if s.does >= runs && s.saved == w.led {
					in++
				}
			}
			if in == 3 {
				good = append(good, at)
			}
			for _, n := range w.next(faults) {
				k, ok := number[n]
				if !ok {
					k = len(worlds)
					number[n] = k
					worlds, from = append(worlds, n), append(from, nil)
					if len(worlds) > 2_000_000 {
						t.Fatalf("no end: %+v", n)
					}
				}
				from[k] = append(from[k], at)
			}
		}
		t.Logf("%d worlds, lost disks: %d", len(worlds), faults)
		reached := make([]bool, len(worlds))
		for len(good) > 0 {
			at := good[len(good)-1]
			good = good[:len(good)-1]
			if !reached[at] {
				reached[at] = true
				good = append(good, from[at]...)
			}
		}
		if stuck := slices.Index(reached, false); stuck >= 0 {
			t.Errorf("stuck for ever: %+v", worlds[stuck])
		}
	}
}
