package transport

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A backlog ends at the request's commit index. Beyond it, the sender's log may already have the entries
// of a newer leader, which do not continue the request's own.
func TestBacklogEndsAtCommitIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const term, committed = 3, 10
		log := raft.NewInmemStore()
		for index := uint64(1); index <= 2*committed; index++ {
			e := &raft.Log{Index: index, Term: term}
			if index > committed {
				e.Term++
			}
			if err := log.StoreLog(e); err != nil {
				t.Fatal(err)
			}
		}
		net := memnet.New()
		a, b := newTestTransport(t, net, "n1", func(c *Config) { c.Log = log }), newTestTransport(t, net, "n2", nil)
		meet(a, b)
		var stored uint64
		answers(t, b, func(req *raft.AppendEntriesRequest) *raft.AppendEntriesResponse {
			stored = req.PrevLogEntry + uint64(len(req.Entries))
			return &raft.AppendEntriesResponse{Term: req.Term, Success: true, LastLog: stored}
		})
		// Only a request that follows an acknowledged entry is filled, so it takes two.
		for previous := range uint64(2) {
			args := appendFrom(a, term, previous, term, committed, term)
			if err := a.AppendEntries("n2.a", b.LocalAddr(), args, new(raft.AppendEntriesResponse)); err != nil {
				t.Fatal(err)
			}
		}
		if stored != committed {
			t.Errorf("the follower got the entries up to %d, want up to %d", stored, committed)
		}
	})
}
