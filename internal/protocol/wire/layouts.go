//lint:file-ignore SA1019 raft fills in its deprecated fields, and members of all releases expect them here.

package wire

import (
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/base/codec"
)

// The smallest sizes of the elements of lists: without their strings, bytes and inner lists.
const (
	sessionBytes       = 8
	pathBytes          = 4
	holdBytes          = 4 + 3*8
	silentSessionBytes = 2 * 8
	passedDelayBytes   = 4 + 2*8
	serverBytes        = 2*4 + 2 + 2*8
	invalidationBytes  = 8 + 4
	storedBytes        = 2*4 + 8*8 + 2
	eventBytes         = 1 + 4 + 8 + storedBytes
	holderBytes        = 8 + 4 + 8
	lockBytes          = 4 + 1 + 8 + 4 + 8 + 1 + 8
	delayBytes         = 4 + 8
	logBytes           = 8 + 8 + 1 + 8 + 4 + 4
)

// LogSize is the size in bytes of l's encoding.
func LogSize(l *raft.Log) int { return logBytes + len(l.Data) + len(l.Extensions) }

// layout has the bytes of every Message, to which message points. Members of different releases exchange
// them, so a message grows only at its end, behind Trailer.
//
// A type switch keeps the message on its caller's stack, which a method of an interface would not.
func layout(c *codec.Coder, message any) {
	switch m := message.(type) {
	case *bool:
		c.Bool(m)
	case *uint64:
		c.U64(m)

	// Streams.
	case *Hello:
		c.U8(&m.Purpose).Array(m.Cell[:]).String(&m.Server).String(&m.ID).String(&m.To).U32(&m.Level)
	case *Welcome:
		refused := m.Fault != nil
		c.String(&m.Server).String(&m.ID).U32(&m.Level).Bool(&refused)
		if refused {
			if c.Decodes {
				m.Fault = new(Fault)
			}
			m.Fault.layout(c)
		}
	case *Fault:
		m.layout(c)

	// Raft.
	case *raft.AppendEntriesRequest:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).Bytes(&m.Leader).U64(&m.PrevLogEntry).U64(&m.PrevLogTerm).U64(&m.LeaderCommitIndex)
		layoutLogs(c, &m.Entries)
	case *[]*raft.Log:
		layoutLogs(c, m)
	case *raft.AppendEntriesResponse:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).U64(&m.LastLog).Bool(&m.Success).Bool(&m.NoRetryBackoff)
	case *raft.RequestVoteRequest:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).Bytes(&m.Candidate).U64(&m.LastLogIndex).U64(&m.LastLogTerm).Bool(&m.LeadershipTransfer)
	case *raft.RequestVoteResponse:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).Bytes(&m.Peers).Bool(&m.Granted)
	case *raft.RequestPreVoteRequest:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).U64(&m.LastLogIndex).U64(&m.LastLogTerm)
	case *raft.RequestPreVoteResponse:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).Bool(&m.Granted)
	case *raft.InstallSnapshotRequest:
		layoutHeader(c, &m.RPCHeader)
		c.U32(&m.SnapshotVersion).U64(&m.Term).Bytes(&m.Leader).U64(&m.LastLogIndex).U64(&m.LastLogTerm)
		c.Bytes(&m.Peers).Bytes(&m.Configuration).U64(&m.ConfigurationIndex).U63(&m.Size)
	case *raft.InstallSnapshotResponse:
		layoutHeader(c, &m.RPCHeader)
		c.U64(&m.Term).Bool(&m.Success)
	case *raft.TimeoutNowRequest:
		layoutHeader(c, &m.RPCHeader)
	case *raft.TimeoutNowResponse:
		layoutHeader(c, &m.RPCHeader)

	// Calls between members.
	case *KeepAlive:
		layoutSessions(c, &m.Sessions)
		for i := range c.List(&m.Holds, holdBytes) {
			h := &m.Holds[i]
			c.String(&h.Path).U64(&h.Generation).U64(&h.Session).U64(&h.Seq)
		}
	case *ReadLease:
		c.U64(&m.Term).U63(&m.For).U64(&m.Round)
	case *FarewellMessage:
		c.U8(&m.State)
		if c.Trailer(m.Led != nil) {
			if c.Decodes {
				m.Led = new(LedTerm)
			}
			c.U64((*uint64)(m.Led))
		}
	case *Recent:
		c.U64(&m.Index).U63(&m.Age)
	case *SetBack:
		c.U64(&m.Had).U64(&m.Has)
	case *WitnessReport:
		c.U8(m)
	case *Crash:
		c.String(&m.Principal)
		layoutSessions(c, &m.Sessions)
	case *Tally:
		for i := range c.List(&m.Sessions, silentSessionBytes) {
			c.U64(&m.Sessions[i].Session).U63(&m.Sessions[i].For)
		}
		for i := range c.List(&m.Delays, passedDelayBytes) {
			d := &m.Delays[i]
			c.String(&d.Path).U64(&d.Generation).U63(&d.For)
		}
	case *SavedCall:
		c.U64(&m.Saved).U64(&m.Awaited).U64(&m.Unknown)
	case *SavedAnswer:
		c.Bool(&m.Holds).Bool(&m.IsRelaxed).U64(&m.Released).Bool(&m.HasPaths)
		for i := range c.List(&m.Paths, pathBytes) {
			c.String(&m.Paths[i])
			c.Require(strings.HasPrefix(m.Paths[i], "/"), "a held path that is not absolute")
		}

	// Membership.
	case *shortMemberCall:
		m.layout(c, MemberAnnounce)
	case *MemberCall:
		(*shortMemberCall)(m).layout(c, memberEnd-1)
		c.U64(&m.Session)
	case *shortMemberAnswer:
		m.layout(c)
	case *MemberAnswer:
		(*shortMemberAnswer)(m).layout(c)
		c.String(&m.Step)

	// Caches.
	case *CacheCall:
		m.layout(c)
	case *CachedCall:
		c.String(&m.Principal).U8(&m.Kind)
		m.CacheCall.layout(c)
	case *CacheAnswer:
		m.layoutGrant(c)
		m.Answer.layout(c)
	case *LocalAnswer:
		(*CacheAnswer)(m).layoutGrant(c)
		c.U63(&m.Lasts).U64(&m.Index)

	// Connections, sessions and watches of remote clients.
	case *Contact:
		m.layout(c)
	case *Attached:
		m.Contact.layout(c)
		c.U64(&m.Epoch).String(&m.Principal).U63(&m.Heartbeat).U32(&m.ValueBytes).U32(&m.PathBytes).U32(&m.Depth)
	case *Patience:
		c.U64(&m.MaxRetries).Bool(&m.OneAddr)
	case *Opening:
		c.String(&m.Name).U64(&m.Lease).U64(&m.Grace).Bool(&m.Caching)
	case *Opened:
		c.U64(&m.Session).U64(&m.Revision)
	case *Owner:
		c.U8(&m.Kind).U64(&m.Session).U64(&m.Seq).U64(&m.Generation)
		c.Require(m.Kind != 0 && m.Kind < ownerEnd, "owner of kind %d", m.Kind)
	case *Executed:
		c.U64(&m.Session).U64(&m.Seq)
	case *WatchCall:
		c.U64(&m.Number).String(&m.Path).Bool(&m.Recursive).U64(&m.From)
	case *Watched:
		m.layout(c)

	// Reads of remote clients.
	case *Query:
		m.layout(c)
	case *Answer:
		m.layout(c)
	case *Peek:
		c.U64(&m.Seen)
		m.Query.layout(c)
	case *Peeked:
		c.U63(&m.Age)
		m.Answer.layout(c)
	case *ListCall:
		q := &m.Query
		c.U64(&m.Number).String(&q.After).U32(&q.Most)
		c.Require(q.Most > 0, "a list of no children")
		q.layout(c)
		c.Require(q.Kind == QueryList, "a list by a query of kind %d", q.Kind)
		if c.Trailer(q.Bytes > 0) {
			c.U32(&q.Bytes)
			c.Require(q.Bytes > 0, "a list with no bytes of contents")
		}
	case *MoreCall:
		c.U64(&m.Number).U32(&m.Most)
		c.Require(m.Most > 0, "a list of no children")
	case *Listed:
		c.Bool(&m.More)
		(*Answer)(m).layout(c)
	case *TreeCall:
		c.U64(&m.Number).U32(&m.Bytes)
		c.Require(m.Bytes > 0, "a part of no bytes")
		q := &m.Query
		c.String(&q.Path).Bool(&q.Follows).U64(&q.Since).U64(&q.Epoch).U64(&q.Sum)
	case *TreePart:
		c.Bool(&m.More).Bool(&m.TooManyWatches).Bool(&m.OnlyChanges).Bool(&m.Exists).U64(&m.Revision).U64(&m.Epoch)
		for i := range c.List(&m.Deleted, TreeDeletedBytes) {
			c.String(&m.Deleted[i])
		}
		for i := range c.List(&m.Files, TreeFileBytes) {
			layoutStored(c, &m.Files[i])
			c.U64(&m.Files[i].Session).U64(&m.Files[i].TTL)
		}
	case *LocksCall:
		c.String(&m.Path).Bool(&m.Below).String(&m.After).U32(&m.Most).U64(&m.Session).U64(&m.Seq)
		c.Require(!m.Below || m.Most > 0, "a part of no locks")
	case *LocksAnswer:
		c.U64(&m.Revision)
		for i := range c.List(&m.Locks, lockBytes) {
			m.Locks[i].layout(c)
		}
		c.String(&m.Next)
	case *DelaysAnswer:
		c.U64(&m.Revision)
		for i := range c.List(&m.Locks, delayBytes) {
			c.String(&m.Locks[i].Path).U63(&m.Locks[i].Delay)
		}
		c.String(&m.Next)

	// Calls of operators.
	case *SessionPage:
		c.U64(&m.Revision)
		for i := range c.List(&m.Sessions, ListedSessionBytes) {
			s := &m.Sessions[i]
			c.U64(&s.ID).String(&s.Name).String(&s.Principal).U63(&s.Lease).Size(&s.Locks).Size(&s.Waits).Size(&s.Keys)
		}
		c.U64(&m.Next)
	case *BackupCall:
		c.U64(&m.Number).U64(&m.At).U32(&m.Most)
		c.Require(m.Most > 0, "a part of no bytes")
	case *BackupPart:
		c.Bool(&m.More).Bytes(&m.Data)

	default:
		panic("wire: a type in Message has no layout")
	}
}

func (m *Fault) layout(c *codec.Coder) { c.Bytes(&m.Codes).String(&m.Text) }

func layoutHeader(c *codec.Coder, m *raft.RPCHeader) {
	c.U32(&m.ProtocolVersion).Bytes(&m.ID).Bytes(&m.Addr)
}

// layoutLogs has the bytes of log entries. The journal stores these bytes too.
func layoutLogs(c *codec.Coder, logs *[]*raft.Log) {
	if n := len(c.List(logs, logBytes)); c.Decodes {
		all := make([]raft.Log, n) // one allocation for all entries
		for i := range all {
			(*logs)[i] = &all[i]
		}
	}
	for _, m := range *logs {
		var appendedAt uint64 // Unix nanoseconds, or 0 if unknown
		if !m.AppendedAt.IsZero() {
			appendedAt = uint64(m.AppendedAt.UnixNano())
		}
		c.U64(&m.Index).U64(&m.Term).U8(&m.Type).U64(&appendedAt).Bytes(&m.Data).Bytes(&m.Extensions)
		if c.Decodes && appendedAt != 0 {
			m.AppendedAt = time.Unix(0, int64(appendedAt))
		}
	}
}

func layoutSessions(c *codec.Coder, ids *[]uint64) {
	for i := range c.List(ids, sessionBytes) {
		c.U64(&(*ids)[i])
	}
}

// layout accepts the operations up to last.
func (m *shortMemberCall) layout(c *codec.Coder, last MemberOp) {
	c.U8(&m.Op)
	c.Require(m.Op >= MemberList && m.Op <= last, "membership call %d", m.Op)
	c.Bool(&m.Vote).Array(m.Cell[:]).String(&m.Name).String(&m.ID).String(&m.Server).String(&m.Addr)
}

func (m *shortMemberAnswer) layout(c *codec.Coder) {
	c.U8(&m.State)
	c.Require(m.State <= MemberRemoved, "state %d of a member", m.State)
	c.Array(m.Cell[:]).U64(&m.Epoch)
	for i := range c.List(&m.Servers, serverBytes) {
		s := &m.Servers[i]
		c.String(&s.Server).String(&s.Addr).Bool(&s.Voter).Bool(&s.Leader).U64(&s.Index).U64(&s.Silent)
	}
}

func (m *CacheCall) layout(c *codec.Coder) {
	c.U64(&m.Session).U64(&m.Term).U64(&m.Lease).U64(&m.Dropped).String(&m.Path)
}

// layoutGrant has the fields that travel both to remote clients and to members.
func (m *CacheAnswer) layoutGrant(c *codec.Coder) {
	c.U64(&m.Term).U64(&m.Lease).Bool(&m.Granted).Bool(&m.Keep).U64(&m.Number)
	for i := range c.List(&m.Drop, invalidationBytes) {
		c.U64(&m.Drop[i].Number).String(&m.Drop[i].Path)
	}
}

func (m *Contact) layout(c *codec.Coder) { c.Bool(&m.InContact).String(&m.Leader) }

func (m *Watched) layout(c *codec.Coder) {
	m.Contact.layout(c)
	c.U64(&m.Now).U64(&m.Done).Bool(&m.Led)
	hasTTL := false
	for i := range c.List(&m.Events, eventBytes) {
		e := &m.Events[i]
		c.U8(&e.Kind).String(&e.Path).U64(&e.Revision)
		layoutStored(c, &e.Entry)
		hasTTL = hasTTL || e.Entry.TTL != 0
	}
	for i := range m.Events {
		c.U64(&m.Events[i].Entry.Session)
	}
	if c.Trailer(hasTTL) {
		for i := range m.Events {
			c.U64(&m.Events[i].Entry.TTL)
		}
	}
}

func (m *Query) layout(c *codec.Coder) {
	c.U8(&m.Kind)
	c.Require(m.Kind != 0 && m.Kind < queryEnd, "query of kind %d", m.Kind)
	c.String(&m.Path).U64(&m.Session).U64(&m.Seq)
	s := &m.Sequencer
	c.String(&s.Cell).U64(&s.Epoch).String(&s.Path)
	layoutMode(c, &s.Mode)
	c.U64(&s.Generation)
	flag := &m.Write
	if m.Kind == QueryLeader { // Older members ignore this byte of such a query.
		flag = &m.OnlyLeader
	}
	c.Bool(flag).Bool(&m.Change).U64(&m.Instance).Bytes(&m.Seal)
}

// layout ends with a trailer, so an Answer must be the last field of any message that has one.
func (m *Answer) layout(c *codec.Coder) {
	c.U8(&m.Code).U64(&m.Revision)
	layoutStored(c, &m.Entry)
	hasTTL := m.Entry.TTL != 0
	for i := range c.List(&m.Entries, storedBytes) {
		layoutStored(c, &m.Entries[i])
		hasTTL = hasTTL || m.Entries[i].TTL != 0
	}
	m.Lock.layout(c)
	c.U64(&m.Grant.Generation).Bool(&m.Grant.Held).Bool(&m.Grant.Waiting).Bool(&m.Grant.Live)
	c.Bool(&m.Holds).U8(&m.Right).Bytes(&m.Seal)
	c.U64(&m.Entry.Session)
	for i := range m.Entries {
		c.U64(&m.Entries[i].Session)
	}
	if c.Trailer(hasTTL) {
		c.U64(&m.Entry.TTL)
		for i := range m.Entries {
			c.U64(&m.Entries[i].TTL)
		}
	}
}

// layoutStored leaves out Session and TTL, which each message has in a place of its own.
func layoutStored(c *codec.Coder, m *Stored) {
	s := &m.Stat
	c.String(&m.Path).Bytes(&m.Data)
	c.U64(&s.Instance).U64(&s.Generation).U64(&s.LockGeneration).U64(&s.ACLGeneration).U64(&s.Revision)
	c.U64(&s.Checksum).Size(&s.Size).Size(&s.Children).Bool(&s.Dir).Bool(&s.Ephemeral)
}

func (m *LockState) layout(c *codec.Coder) {
	layoutMode(c, &m.Mode)
	c.U64(&m.Generation)
	for i := range c.List(&m.Holders, holderBytes) {
		h := &m.Holders[i]
		c.U64(&h.Session).String(&h.Name).U64(&h.Since)
	}
	c.Size(&m.Waiters).Bool(&m.Delayed)
}

func (m *LockAt) layout(c *codec.Coder) {
	c.String(&m.Path)
	m.State.layout(c)
	c.Size(&m.Ahead)
	if n := len(m.State.Holders); c.Decodes && n > 0 {
		m.Held = make([]HeldTime, n)
	}
	for i := range m.Held {
		c.U63(&m.Held[i].Time).Bool(&m.Held[i].AtLeast)
	}
}

func layoutMode(c *codec.Coder, m *fence.Mode) {
	c.U8(m)
	c.Require(*m == 0 || *m == fence.Exclusive || *m == fence.Shared, "mode %d", uint8(*m))
}
