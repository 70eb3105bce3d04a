package leadership

import (
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/allocs"
)

// When a Raft leader asks a follower "am I still the leader?" before serving a read, the follower
// says yes only if their Raft term numbers match.
func TestVoterConfirmsOnlyCurrentTerm(t *testing.T) {
	inCell(t, 1, func(t *testing.T, _ *bench, n *testNode) {
		term := n.Raft.CurrentTerm()
		for asked, want := range map[uint64]byte{term - 1: 0, term: 1, term + 1: 0} {
			answer, err := AnswerConfirm(n.Raft, wire.RoomEnough, binary.LittleEndian.AppendUint64(nil, asked))
			if err != nil || len(answer) != 1 || answer[0] != want {
				t.Errorf("term %d, asked for %d: %v, %v", term, asked, answer, err)
			}
		}
		if _, err := AnswerConfirm(n.Raft, wire.RoomEnough, []byte{1}); !errors.Is(err, wire.ErrMessage) {
			t.Errorf("a question of one byte: %v", err)
		}
	})
}

// A node's internal check "am I the Raft leader in term N?" says yes only if N is the current Raft
// term.
func TestNodeConsidersItselfLeaderOnlyInCurrentTerm(t *testing.T) {
	// The leader's background tasks make this check by calling Stands. Stands must also be false
	// after End, even though Raft still reports this node as the leader.
	inCell(t, 1, func(t *testing.T, _ *bench, n *testNode) {
		for number, want := range map[uint64]bool{n.Raft.CurrentTerm(): true, n.Raft.CurrentTerm() + 1: false} {
			term := New(n.Node, number)
			if term.Stands() != want {
				t.Errorf("term %d stands: %v", number, !want)
			}
			term.End()
			if term.Stands() {
				t.Errorf("term %d stands after its end", number)
			}
		}
	})
}

// When a peer sends a malformed response during bootstrap, the JSON parser returns an error instead
// of panicking or exhausting memory.
func FuzzParseFoundAnswer(f *testing.F) {
	f.Add([]byte(`{"Cell":"local","ID":"a","Server":"a.1","Peers":["a"],"Founded":{"Epoch":1,"Servers":[]}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		defer allocs.Watch(t)()
		if _, err := ParseFoundAnswer(b); err != nil && !errors.Is(err, wire.ErrMessage) {
			t.Fatal(err)
		}
	})
}

// A new Raft leader that has never heard from a member reports that member as unreachable since the
// start of the leader's term.
func TestUnreachableTimeCountsFromTermStart(t *testing.T) {
	inCell(t, 3, func(t *testing.T, _ *bench, lead *testNode) {
		term := New(lead.Node, lead.Raft.CurrentTerm())
		time.Sleep(3 * time.Second)
		if _, silent := term.Contact("n9.gone"); silent != 3*time.Second {
			t.Errorf("silent for %v, want 3s", silent)
		}
		term.End()
	})
}
