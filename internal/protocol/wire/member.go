package wire

// MemberOp is what a MemberCall asks for. They cross the wire: do not renumber.
type MemberOp uint8

const (
	MemberList     MemberOp = iota + 1 // the members
	MemberAdd                          // take node ID at Addr in, and give it a vote if Vote
	MemberRemove                       // remove Server
	MemberTransfer                     // hand leadership of the cell to Server, or to the best candidate
	MemberAnnounce                     // Server is at Addr: does it still belong to the cell?

	// These travel as KindManage and KindManaged only.
	MemberReplace    // put node ID, whose directory is empty, in the place of Server; with a vote if Vote
	MemberEndSession // keep Session alive no longer, and tell when it has ended
	MemberCheck      // node ID checks the state that it has
	MemberSnapshot   // node ID compacts its log
	memberEnd        // first unknown
)

// Named reports whether the member that the call names does the operation, which takes as long as
// it needs. The Raft leader does all others.
func (op MemberOp) Named() bool { return op == MemberCheck || op == MemberSnapshot }

// MemberCall asks the Raft leader about the members of the cell, or to change them.
type MemberCall struct {
	Op     MemberOp
	Vote   bool
	Cell   CellID // that of the node in question; zero if it belongs to none yet
	Name   string // the cell's name, as the node in question knows it; of MemberReplace the Step that was told last
	ID     string // of a node
	Server string // raft server id; may be empty where ID tells enough
	Addr   string

	Session uint64 // of MemberEndSession
}

// States of the member that a call is about. They cross the wire: do not renumber.
const (
	MemberUnsettled uint8 = iota // ask again
	MemberVoter
	MemberNonvoter
	MemberRemoved
)

// MemberAnswer reports the result of a MemberCall, and the state of the cell.
type MemberAnswer struct {
	State   uint8
	Cell    CellID
	Epoch   uint64
	Servers []MemberServer

	Step string // MemberUnsettled: what is waited for, or has just been done, in words
}

// MemberServer is one member.
type MemberServer struct {
	Server, Addr  string
	Voter, Leader bool
	Index         uint64 // what it is known to have in its log
	Silent        uint64 // nanoseconds since it last responded
}

// The short layouts have no operation after MemberAnnounce, no Session, and no Step.
type (
	shortMemberCall   MemberCall
	shortMemberAnswer MemberAnswer
)

// short reports whether calls of kind k have the short layouts. KindManage and KindManaged have the full ones.
func (k Kind) short() bool { return k == KindMember || k == KindAsk }

// AppendMemberCall encodes c for a call of kind k.
func (k Kind) AppendMemberCall(b []byte, c *MemberCall) []byte {
	if k.short() {
		return Encode(b, (*shortMemberCall)(c))
	}
	return Encode(b, c)
}

// ParseMemberCall decodes what AppendMemberCall made.
func (k Kind) ParseMemberCall(b []byte) (MemberCall, error) {
	if k.short() {
		c, err := Decode[shortMemberCall](b)
		return MemberCall(c), err
	}
	return Decode[MemberCall](b)
}

// AppendMemberAnswer encodes a for a call of kind k.
func (k Kind) AppendMemberAnswer(b []byte, a *MemberAnswer) []byte {
	if k.short() {
		return Encode(b, (*shortMemberAnswer)(a))
	}
	return Encode(b, a)
}

// ParseMemberAnswer decodes what AppendMemberAnswer made.
func (k Kind) ParseMemberAnswer(b []byte) (MemberAnswer, error) {
	if k.short() {
		a, err := Decode[shortMemberAnswer](b)
		return MemberAnswer(a), err
	}
	return Decode[MemberAnswer](b)
}
