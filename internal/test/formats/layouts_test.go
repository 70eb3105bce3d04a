package formats

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Encoding into a buffer allocates nothing, and decoding allocates only lists and strings. The test is
// outside of the packages that it tests, because values may escape only for callers in other packages.
func TestLayoutsKeepValuesOffTheHeap(t *testing.T) {
	buf := make([]byte, 0, 1<<10)
	var reused command.Command
	for name, c := range map[string]struct {
		want float64
		run  func() error
	}{
		"a message without lists": {0, func() error {
			_, err := wire.Decode[wire.Owner](wire.Encode(buf, &wire.Owner{Kind: wire.OwnerGranted, Session: 1000}))
			return err
		}},
		"a key": {1, func() error { // its path
			a := wire.Answer{Entry: wire.Stored{Path: "/key", Data: []byte("value"), TTL: 1000}}
			_, err := wire.Decode[wire.Answer](wire.Encode(buf, &a))
			return err
		}},
		"a KeepAlive": {1, func() error { // its sessions
			_, err := wire.Decode[wire.KeepAlive](wire.Encode(buf, &wire.KeepAlive{Sessions: []uint64{1, 2, 3}}))
			return err
		}},
		"log entries": {2, func() error { // the entries, and the pointers to them
			m := raft.AppendEntriesRequest{Entries: []*raft.Log{{Index: 1, Data: []byte("data")}, {Index: 2}, {Index: 3}}}
			_, err := wire.Decode[raft.AppendEntriesRequest](wire.Encode(buf, &m))
			return err
		}},
		"a command": {0, func() error {
			m := command.Command{
				Kind: command.KindSet, Principal: "node", Path: "/key", Data: []byte("value"),
				Conds: []command.Cond{{Kind: command.CondExists}},
			}
			return command.DecodeKnown(command.Append(buf, &m), &reused, func([]byte) string { return "/key" })
		}},
		"a result": {0, func() error {
			var r command.Result
			_, err := command.DecodeResult(command.AppendResult(buf, &command.Result{Stat: command.Stat{Size: 1000}}), &r)
			return err
		}},
	} {
		got := testing.AllocsPerRun(100, func() {
			if err := c.run(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		})
		if got != c.want {
			t.Errorf("%s: got %v allocations, want %v", name, got, c.want)
		}
	}
}
