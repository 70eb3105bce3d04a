package command

import "github.com/chubbygo/chubby/internal/base/codec"

// layout has the bytes of a command after its version and kind. They reach disk: never change the order
// of fields or flags. testdata/golden.txt has samples. Only a decoder uses old and known.
func (m *Command) layout(c *codec.Coder, old *reusable, known func(path []byte) string) {
	switch m.Kind {
	case KindBarrier, KindProbe:
	case KindRaiseLevel:
		c.Uvarint(&m.Term).Uvarint32(&m.Level)
	case KindAssignSlot:
		c.String(&m.Node)
	case KindOpenSession:
		c.Uvarint(&m.Session).String(&m.Principal).Array(m.Nonce[:]).Uvarint32(&m.Slot)
		c.String(&m.Name).String(&m.Node).Uvarint(&m.Lease).Uvarint(&m.Grace).Flags(&m.Caching)
	case KindCloseSession:
		c.Uvarint(&m.Session).String(&m.Principal)
	case KindExpireSessions:
		c.Uvarint(&m.Term)
		for i := range list(c, &m.Sessions, old.sessions, SessionsMax, 1) {
			c.Uvarint(&m.Sessions[i])
		}
	case KindClearDelay:
		c.Uvarint(&m.Term).String(&m.Path).Uvarint(&m.Generation)
	case KindCellKey:
		c.Array(m.Key[:])
	case KindClearLeftovers:
		layoutPaths(c, &m.Paths)
	case KindPassTime:
		c.Uvarint(&m.Term).Uvarint(&m.Time).Uvarint(&m.Revision)
		layoutPaths(c, &m.Paths)
	case KindTxn:
		m.layoutHead(c, old)
		layoutConds(c, &m.If, old.ifs)
		layoutOps(c, &m.Then, old.then)
		layoutOps(c, &m.Else, old.els)
	default:
		m.layoutHead(c, old)
		if c.Decodes && known != nil {
			var path []byte
			c.Bytes(&path)
			m.Path = known(path)
		} else {
			c.String(&m.Path)
		}
		m.layoutAfterPath(c, old)
	}
}

// layoutHead has the fields that say who sends a numbered command.
func (m *Command) layoutHead(c *codec.Coder, old *reusable) {
	c.Uvarint(&m.Session).Uvarint(&m.Seq).Uvarint(&m.AckedBelow)
	if !c.Decodes {
		c.String(&m.Principal)
		return
	}
	var principal []byte
	c.Bytes(&principal)
	if m.Principal = old.principal; string(principal) != old.principal {
		m.Principal = string(principal)
	}
}

// layoutAfterPath has the remaining fields of a command about one path.
func (m *Command) layoutAfterPath(c *codec.Coder, old *reusable) {
	switch m.Kind {
	case KindSet:
		c.Bytes(&m.Data)
		layoutConds(c, &m.Conds, old.conds)
	case KindCreate:
		c.Bytes(&m.Data)
		layoutMaking(c, &m.Dir, &m.Ephemeral, &m.ACL)
	case KindCreateFor:
		c.Bytes(&m.Data)
		m.ACL.layout(c)
		c.Uvarint(&m.TTL)
	case KindCompareAndSwap:
		if c.Flags(&m.HasOld); m.HasOld {
			c.Bytes(&m.Old)
		}
		c.Bytes(&m.Data)
	case KindAdd, KindSub:
		c.Varint(&m.Number).Varint(&m.Bound)
	case KindDelete:
		layoutConds(c, &m.Conds, old.conds)
	case KindDeleteTree: // the path says it all
	case KindLock, KindLockDefault:
		c.U8(&m.Mode).Flags(&m.Try, &m.HasData).Uvarint(&m.Delay).Uvarint(&m.Hold)
		if m.HasData {
			c.Bytes(&m.Data)
		}
		layoutConds(c, &m.Conds, old.conds)
	case KindUnlock:
		c.Uvarint(&m.Generation).Uvarint(&m.LockSeq).Uvarint(&m.Term)
	case KindRegrant:
		c.Uvarint(&m.Generation).Uvarint(&m.LockSeq)
	case KindCancelLock:
		c.Uvarint(&m.LockSeq)
	case KindOpen:
		hasNames := m.ACL != ACL{}
		c.Bytes(&m.Data).Flags(&m.Dir, &m.Ephemeral, &hasNames, &m.Create, &m.New, &m.Write, &m.ChangeACL)
		m.ACL.layoutIf(c, hasNames)
		layoutConds(c, &m.Conds, old.conds)
	case KindCloseHandle:
		c.Uvarint(&m.OpenSeq)
	case KindSetACL:
		m.ACL.layout(c)
		layoutConds(c, &m.Conds, old.conds)
	}
}

// kindBytes is the smallest size of a condition or an operation. A kind of a later release may have no
// fields, and must still be reported as ErrKind.
const kindBytes = 1

func layoutConds(c *codec.Coder, conds *[]Cond, spare []Cond) {
	for i := range list(c, conds, spare, OpsMax, kindBytes) {
		m := &(*conds)[i]
		c.U8(&m.Kind)
		c.Require(m.Kind >= CondGeneration && m.Kind <= CondInstance, "%w: condition %d", ErrKind, m.Kind)
		switch m.Kind {
		case CondHolds:
			s := &m.Sequencer // without a checksum, because the log has its own
			c.String(&s.Cell).Uvarint(&s.Epoch).String(&s.Path).U8(&s.Mode).Uvarint(&s.Generation)
		case CondGeneration, CondInstance:
			c.String(&m.Path).Uvarint(&m.Generation)
		case CondValue:
			c.String(&m.Path).Bytes(&m.Value)
		default:
			c.String(&m.Path)
		}
	}
}

func layoutOps(c *codec.Coder, ops *[]Op, spare []Op) {
	for i := range list(c, ops, spare, OpsMax, kindBytes) {
		m := &(*ops)[i]
		c.U8(&m.Kind)
		c.Require(m.Kind.Known(), "%w: operation %d", ErrKind, m.Kind)
		c.String(&m.Path)
		switch m.Kind {
		case OpSet:
			c.Bytes(&m.Data)
		case OpCreate:
			c.Bytes(&m.Data)
			layoutMaking(c, &m.Dir, &m.Ephemeral, &m.ACL)
		case OpCreateFor:
			c.Bytes(&m.Data)
			m.ACL.layout(c)
			c.Uvarint(&m.TTL)
		case OpAdd:
			c.Varint(&m.Number).Varint(&m.Bound)
		}
	}
}

func layoutPaths(c *codec.Coder, paths *[]string) {
	for i := range list(c, paths, nil, OpsMax, 1) {
		c.String(&(*paths)[i])
	}
}

// layoutMaking says how an entry is made: flags, and the names of its ACLs if it has any.
func layoutMaking(c *codec.Coder, dir, ephemeral *bool, acl *ACL) {
	hasNames := *acl != ACL{}
	c.Flags(dir, ephemeral, &hasNames)
	acl.layoutIf(c, hasNames)
}

func (m *ACL) layout(c *codec.Coder) { c.String(&m.Read).String(&m.Write).String(&m.Change) }

// layoutIf has the names if a flag has announced them.
func (m *ACL) layoutIf(c *codec.Coder, hasNames bool) {
	if hasNames {
		m.layout(c)
		c.Require(*m != ACL{}, "ACL names that are empty")
	}
}
