package witness

import (
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// rewriteAsLevel5 rewrites the store's value as the first release with witness support (feature
// level 5) would, dropping the fields that were added later.
func rewriteAsLevel5(t *testing.T, r *slot) {
	t.Helper()
	var old struct {
		Cell, Witness string
		Term          uint64
		Holders       []string
		Since         time.Time
		Writes        uint64
		Free          bool
	}
	if err := json.Unmarshal(r.value, &old); err != nil {
		t.Fatal(err)
	}
	old.Writes++
	r.value, _ = json.Marshal(old)
	r.writes++
}

func vote(t *testing.T, v *Voter, id, self raft.ServerID, term uint64, last Position) bool {
	t.Helper()
	ok, _, err := v.Vote(t.Context(), id, self, term, last, stillWanted)
	if err != nil {
		t.Fatal(err)
	}
	return ok
}

// The witness, an external third voter for two-node cells, votes for a newly added node only if
// that node has every committed entry.
func TestWitnessVotesForUnknownNodeOnlyIfLogIsComplete(t *testing.T) {
	// The witness casts the tiebreaking vote. Its record lists nodes a and b, but not c.
	const c = raft.ServerID("c.1")
	r, id, va, _ := found(t)
	claim(t, va, id, a, 2, true, true)
	if vote(t, New(r), id, c, 3, Position{2, 99}) {
		t.Error("a vote while another node is alone")
	}
	release(t, va, id, 2, 9)
	if vote(t, New(r), id, c, 3, Position{2, 8}) {
		t.Error("a vote for a log that lacks the last shared entry")
	}
	rewriteAsLevel5(t, r)
	if vote(t, New(r), id, c, 3, Position{2, 9}) {
		t.Error("a vote by a value that names no entry")
	}
	release(t, va, id, 2, 9)
	if !vote(t, New(r), id, c, 3, Position{2, 9}) {
		t.Error("no vote for a log that has everything")
	}
}

// The witness, an external third voter for two-node cells, refuses to vote for a node whose
// rolled-back disk lacks writes that the witness has recorded.
func TestWitnessRefusesRolledBackDisk(t *testing.T) {
	r, id, va, _ := found(t)
	va.Connect(func() Local { return Local{Applied: Position{4, 20}} })
	refused := func(term uint64, last Position) {
		t.Helper()
		if ok, newer, err := New(r).Vote(t.Context(), id, a, term, last, stillWanted); ok || newer != 0 || !errors.Is(err, ErrOldDisk) {
			t.Errorf("term %d, log %v: %v, %d, %v; want ErrOldDisk", term, last, ok, newer, err)
		}
	}
	claim(t, va, id, a, 4, true, true)
	refused(5, Position{4, 19})
	refused(5, Position{3, 30})
	rewriteAsLevel5(t, r)
	refused(3, Position{2, 10})
	if !vote(t, New(r), id, a, 5, Position{4, 20}) {
		t.Error("no vote for the present disk")
	}
}

// In a two-node cell with an external third voter, a Raft leader loses that voter's support when an
// accidental duplicate of the leader's process takes over.
func TestCloneStopsOriginalFromRunningAlone(t *testing.T) {
	// The third voter is the witness, a record in external storage. The original node, va, commits
	// alone with that vote. The copy has the same node ID, and takes that vote in the same term or
	// a later term.
	for _, term := range []uint64{2, 3} {
		r, id, va, _ := found(t)
		claim(t, va, id, a, 2, true, true)
		if err := va.Look(t.Context(), id, a, 2); err != nil || !va.Alone(id, 2) {
			t.Fatal("not alone by its own value:", err)
		}
		claim(t, New(r), id, a, term, false, true)
		_ = va.Look(t.Context(), id, a, 2)
		if ok, _, _ := va.Claim(t.Context(), id, a, 2); ok {
			t.Errorf("a copy has the vote of term %d, and the first process goes on alone", term)
		}
	}
}

// A two-node cell that keeps its tie-breaking record in an external store does not overwrite the
// record of an unrelated cell.
func TestOnlyNewerDisklessCellMayTakeOverWitnessStore(t *testing.T) {
	// A cell may take over only its predecessor's record: a newer diskless cell with the same name
	// is assumed to replace a diskless cell that was lost.
	for _, c := range []struct {
		old, next Lineage
		takes     bool
	}{
		{Lineage{"shop", 5}, Lineage{"shop", 6}, true},
		{Lineage{"shop", 5}, Lineage{"shop", 4}, false},
		{Lineage{"shop", 5}, Lineage{"mail", 6}, false},
		{Lineage{}, Lineage{"shop", 6}, false},
		{Lineage{"shop", 5}, Lineage{}, false},
	} {
		r := new(slot)
		foundAs := func(cell string, l Lineage) error {
			v := New(r)
			v.Connect(func() Local { return Local{Diskless: l} })
			_, err := v.Found(t.Context(), cell, 1, 1, Pair(a, b))
			return err
		}
		if err := foundAs("old", c.old); err != nil {
			t.Fatal(err)
		}
		if err := foundAs("next", c.next); c.takes && err != nil || !c.takes && !errors.Is(err, ErrTaken) {
			t.Errorf("%v after %v: %v", c.next, c.old, err)
		}
	}
}

// The parser of the JSON state that a cell can keep in S3 returns an empty result for invalid
// input, never a partly filled one.
func FuzzParseNote(f *testing.F) {
	// The witness, which casts the third vote in a two-node cell, stores this JSON. The JSON
	// records which nodes may get the witness's vote.
	f.Add([]byte(`{"Cell":"c","Witness":"witness/W","Term":2,"Holders":["a.1","b.1"],"Writes":3,"Acked":{"Term":2,"Index":9}}`))
	f.Add([]byte(`{"Holders":["a.1"],"Term":"two"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		n, ok := parseValue(value)
		if !ok && !reflect.DeepEqual(n, registerValue{}) {
			t.Errorf("a value that is no note gives %+v", n)
		}
		// A node with an empty log may get the witness's vote only if the record names that node.
		if n.seenBy(a, Position{}).Holder != slices.Contains(n.Holders, a) {
			t.Errorf("an empty log counts as a holder's by %+v", n)
		}
	})
}
