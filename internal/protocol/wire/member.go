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

const serverBytes = 26 // without the strings

// short reports whether calls of kind k have the short layout: no operation after
// MemberAnnounce, no Session, and no Step in the response. KindManage and KindManaged have these.
func (k Kind) short() bool { return k == KindMember || k == KindAsk }

// AppendMemberCall encodes c for a call of kind k.
func (k Kind) AppendMemberCall(b []byte, c *MemberCall) []byte {
	b = append(b, byte(c.Op))
	b = putBool(b, c.Vote)
	b = append(b, c.Cell[:]...)
	for _, s := range []string{c.Name, c.ID, c.Server, c.Addr} {
		b = putBytes(b, s)
	}
	if k.short() {
		return b
	}
	return le.AppendUint64(b, c.Session)
}

// ParseMemberCall decodes what AppendMemberCall made.
func (k Kind) ParseMemberCall(b []byte) (MemberCall, error) {
	d := newDecoder(b)
	c := MemberCall{Op: MemberOp(d.Byte()), Vote: d.Bool()}
	copy(c.Cell[:], d.Take(uint64(len(c.Cell))))
	for _, s := range []*string{&c.Name, &c.ID, &c.Server, &c.Addr} {
		*s = d.string()
	}
	if c.Op < MemberList || c.Op >= memberEnd || k.short() && c.Op > MemberAnnounce {
		d.Fail("membership call %d", c.Op)
	}
	if !k.short() {
		c.Session = d.Uint64()
	}
	return finish(&d, c)
}

// AppendMemberAnswer encodes a for a call of kind k.
func (k Kind) AppendMemberAnswer(b []byte, a *MemberAnswer) []byte {
	b = append(b, a.State)
	b = append(b, a.Cell[:]...)
	b = le.AppendUint64(b, a.Epoch)
	b = le.AppendUint32(b, uint32(len(a.Servers)))
	for _, s := range a.Servers {
		b = putBytes(b, s.Server)
		b = putBytes(b, s.Addr)
		b = putBool(b, s.Voter)
		b = putBool(b, s.Leader)
		b = le.AppendUint64(b, s.Index)
		b = le.AppendUint64(b, s.Silent)
	}
	if k.short() {
		return b
	}
	return putBytes(b, a.Step)
}

// ParseMemberAnswer decodes what AppendMemberAnswer made.
func (k Kind) ParseMemberAnswer(b []byte) (MemberAnswer, error) {
	d := newDecoder(b)
	a := MemberAnswer{State: d.Byte()}
	copy(a.Cell[:], d.Take(uint64(len(a.Cell))))
	a.Epoch = d.Uint64()
	a.Servers = list(&d, serverBytes, func() MemberServer {
		return MemberServer{Server: d.string(), Addr: d.string(), Voter: d.Bool(), Leader: d.Bool(), Index: d.Uint64(), Silent: d.Uint64()}
	})
	if a.State > MemberRemoved {
		d.Fail("state %d of a member", a.State)
	}
	if !k.short() {
		a.Step = d.string()
	}
	return finish(&d, a)
}
