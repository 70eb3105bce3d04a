package member

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// A node outside the cell may ask the Raft leader for permission to join, but may not add or remove
// other nodes.
func TestOnlyMembersMayChangeMembership(t *testing.T) {
	inThree(t, func(t *testing.T, nodes []*Node, lead *Node) {
		remove := wire.KindMember.AppendMemberCall(nil, &wire.MemberCall{Op: wire.MemberRemove, Server: string(nodes[0].Server())})
		for _, from := range []transport.PeerInfo{{}, {ID: "n9", Server: "n9.x"}, {ID: "n0", Server: "n0.x"}} {
			if _, err := lead.memberCallHandler(wire.KindMember)(t.Context(), from, remove); !errors.Is(err, fault.ErrPermission) {
				t.Errorf("asked by %q: %v", from.Server, err)
			}
		}
		about := func(op wire.MemberOp, server, name string) []byte {
			return wire.KindAsk.AppendMemberCall(nil, &wire.MemberCall{Op: op, ID: transport.NodeID(raft.ServerID(server)), Server: server, Addr: "n9:1", Name: name})
		}
		n9 := transport.PeerInfo{ID: "n9", Server: "n9.x"}
		for _, c := range []struct {
			what  string
			from  transport.PeerInfo
			frame []byte
			want  error
		}{
			{"another operation", n9, about(wire.MemberRemove, "n9.x", "local"), fault.ErrPermission},
			{"for another node", n9, about(wire.MemberAdd, "n8.x", "local"), fault.ErrPermission},
			{"a client", transport.PeerInfo{}, about(wire.MemberAdd, "", "local"), fault.ErrPermission},
			{"another cell", n9, about(wire.MemberAdd, "n9.x", "other"), fault.ErrWrongCell},
			{"another disk, where nobody is", transport.PeerInfo{ID: "n0", Server: "n0.x"}, about(wire.MemberAdd, "n0.x", "local"), transport.ErrNotSent},
			{"no message", n9, []byte{1}, wire.ErrMessage},
		} {
			if _, err := lead.answerAsk(t.Context(), c.from, c.frame); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", c.what, err, c.want)
			}
		}
		if _, err := lead.memberCallHandler(wire.KindMember)(t.Context(), n9, []byte{1}); !errors.Is(err, wire.ErrMessage) {
			t.Errorf("no message of a member: %v", err)
		}
		for _, n := range nodes {
			if n != lead {
				if _, err := n.memberCallHandler(wire.KindMember)(t.Context(), transport.PeerInfo{ID: "n0", Server: nodes[0].Server()}, remove); !errors.Is(err, transport.ErrNotLeader) {
					t.Errorf("asked of a follower: %v", err)
				}
			}
		}
	})
}
