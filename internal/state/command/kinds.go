package command

import (
	"encoding/binary"
	"fmt"
	"iter"
	"strings"
)

// What the rest of a cell has to know of a kind of command stands here and nowhere else: who may send it, whether it can
// make the state larger, what it may change of what clients cache, and since which feature level it is known. A new kind is a
// row of this table, an encoding, and its execution in internal/state; TestKinds tells what is missing.
//
// Another form of a command is another kind too, and no flag: a member that went back to an older release takes a flag that it does not
// know for damage, and a kind for what a newer release wrote.

// Sender is who may offer commands of a kind.
type Sender uint8

const (
	ByLeader  Sender = iota + 1 // the cell leader: a decision of its term
	ByMember                    // a member, for itself or for a client that it has judged
	BySession                   // whoever a session belongs to: a Client on a member or a dialled one
)

// Reach is how much of what clients cache a command may change at a path.
type Reach uint8

const (
	ReachEntry Reach = iota + 1 // the entry there. Like every change it may make what is missing on the way to it
	ReachTree                   // all that is there and below: it comes, goes, or gets other rights
)

// growth is what a command can do to the size of the state.
type growth uint8

const (
	growsNever  growth = iota + 1 // at most by a record of fixed size
	givesBack                     // it does nothing but give something back: a lock, a place in a queue, a handle, a session
	growsAlways                   // an entry, or more contents of one, at Path
	growsByData                   // the same, if it has data to publish
	growsIfMade                   // the same, if it is to make what is missing
	growsByOps                    // as its operations say
)

// writes is which entries a command may change.
type writes uint8

const (
	writesNothing  writes = iota + 1
	writesEntry           // ReachEntry at Path
	writesTree            // ReachTree at Path
	writesIfMade          // ReachTree at Path, if it is to make what is missing
	writesByOps           // as its operations say
	writesPaths           // ReachTree at each of Paths
	writesSessions        // whatever goes with the sessions that it ends
)

type kindRow struct {
	name   string
	level  uint32 // the first feature level that has it
	sender Sender
	growth growth
	writes writes
}

var kinds = [256]kindRow{
	KindBarrier:        {"barrier", 1, ByLeader, growsNever, writesNothing},
	KindAssignSlot:     {"assign slot", 1, ByMember, growsNever, writesNothing},
	KindOpenSession:    {"open session", 1, ByMember, growsNever, writesNothing},
	KindCloseSession:   {"close session", 1, BySession, givesBack, writesSessions},
	KindExpireSessions: {"expire sessions", 1, ByLeader, growsNever, writesSessions},
	KindClearDelay:     {"clear delay", 1, ByLeader, growsNever, writesEntry}, // the next holder may publish
	KindSet:            {"set", 1, BySession, growsAlways, writesEntry},
	KindCreate:         {"create", 1, BySession, growsAlways, writesTree},
	KindCompareAndSwap: {"compare-and-swap", 1, BySession, growsAlways, writesEntry},
	KindAdd:            {"add", 1, BySession, growsNever, writesEntry},
	KindSub:            {"sub", 1, BySession, growsNever, writesEntry},
	KindDelete:         {"delete", 1, BySession, growsNever, writesTree},
	KindDeleteTree:     {"delete tree", 1, BySession, growsNever, writesTree},
	KindTxn:            {"txn", 1, BySession, growsByOps, writesByOps},
	// A grant changes the entry's lock generation and may publish, and whoever gives a lock up hands it to the next.
	KindLock:           {"lock", 1, BySession, growsByData, writesEntry},
	KindUnlock:         {"unlock", 1, BySession, givesBack, writesEntry},
	KindCancelLock:     {"cancel lock", 1, BySession, givesBack, writesEntry},
	KindCellKey:        {"cell key", 1, ByMember, growsNever, writesNothing},
	KindOpen:           {"open handle", 1, BySession, growsIfMade, writesIfMade}, // else it only notes that the entry is open
	KindCloseHandle:    {"close handle", 1, BySession, givesBack, writesTree},    // an ephemeral entry goes with its last handle
	KindSetACL:         {"set ACL", 1, BySession, growsNever, writesTree},
	KindRaiseLevel:     {"raise level", 1, ByLeader, growsNever, writesNothing},
	KindClearLeftovers: {"clear leftovers", 2, ByLeader, growsNever, writesPaths},
	KindCreateFor:      {"create with TTL", levelTTL, BySession, growsAlways, writesTree},
	KindPassTime:       {"pass time", levelTTL, ByLeader, growsNever, writesPaths},
	KindProbe:          {"probe", ProbeLevel, ByMember, growsNever, writesNothing},
}

type opRow struct {
	level  uint32 // the first feature level that has it
	growth growth
	writes writes
}

// opKinds are the operations of a Txn.
var opKinds = [256]opRow{
	OpGet:       {1, growsNever, writesNothing},
	OpSet:       {1, growsAlways, writesEntry},
	OpDelete:    {1, growsNever, writesTree},
	OpCreate:    {1, growsAlways, writesTree},
	OpAdd:       {1, growsNever, writesEntry},
	OpCreateFor: {levelTTL, growsAlways, writesTree},
}

// Known reports whether this release has the kind.
func (k Kind) Known() bool { return kinds[k].name != "" }

func (k Kind) String() string {
	if !k.Known() {
		return fmt.Sprintf("kind %d", uint8(k))
	}
	return kinds[k].name
}

// Sender is who may offer commands of this kind; 0 = nobody, it is unknown. An Unlock may be the leader's as well; see
// [ForLeader].
func (k Kind) Sender() Sender { return kinds[k].sender }

// Numbered reports whether commands of this kind are numbered by their session and executed once for each number.
func (k Kind) Numbered() bool { return kinds[k].sender == BySession && k != KindCloseSession }

// GivesBack reports whether commands of this kind do nothing but give something back: a lock, a place in a queue, a handle,
// a session.
func (k Kind) GivesBack() bool { return kinds[k].growth == givesBack }

// Known reports whether this release has the kind.
func (k OpKind) Known() bool { return opKinds[k].growth != 0 }

// Grows gives the paths at which c can make the state larger, by an entry or by more contents of one.
func (c *Command) Grows() iter.Seq[string] {
	return func(yield func(string) bool) {
		switch kinds[c.Kind].growth {
		case growsAlways:
			yield(c.Path)
		case growsByData:
			if c.HasData {
				yield(c.Path)
			}
		case growsIfMade:
			if c.Create {
				yield(c.Path)
			}
		case growsByOps:
			for o := range c.ops() {
				if opKinds[o.Kind].growth == growsAlways && !yield(o.Path) {
					return
				}
			}
		}
	}
}

// Writes gives what c may change of what clients cache, but for what goes with the sessions that it Ends. It is more rather
// than less: whether a condition is true or a lock is free is not known before c is executed. What this release does not know
// may change everything.
func (c *Command) Writes() iter.Seq2[string, Reach] {
	return func(yield func(string, Reach) bool) {
		switch kinds[c.Kind].writes {
		default:
			yield("/", ReachTree)
		case writesNothing, writesSessions:
		case writesEntry:
			yield(c.Path, ReachEntry)
		case writesTree:
			yield(c.Path, ReachTree)
		case writesIfMade:
			if c.Create {
				yield(c.Path, ReachTree)
			}
		case writesPaths:
			for _, path := range c.Paths {
				if !yield(path, ReachTree) {
					return
				}
			}
		case writesByOps:
			for o := range c.ops() {
				path, reach := o.Path, ReachTree
				switch opKinds[o.Kind].writes {
				default:
					path = "/"
				case writesNothing:
					continue
				case writesEntry:
					reach = ReachEntry
				case writesTree:
				}
				if !yield(path, reach) {
					return
				}
			}
		}
	}
}

// partMax is how many bytes a part of a path may have that members of the first feature level take from a client.
const partMax = 255

// levelTTL is the first feature level that has files with a TTL.
const levelTTL = 4

// Needs gives the feature level that a cell must have before c may be proposed. It is that of its kind, or a higher one:
//
//   - that of its operations
//   - the second, for what would make a name that members of the first refuse to hear: a client that came to one of them
//     could not even unlock what it locked. To give something back needs nothing.
func (c *Command) Needs() uint32 {
	level := kinds[c.Kind].level
	if c.Kind.GivesBack() {
		return level
	}
	for o := range c.ops() {
		level = max(level, opKinds[o.Kind].level)
	}
	for path := range c.Writes() {
		for part := range strings.SplitSeq(path, "/") {
			if len(part) > partMax {
				return max(level, 2)
			}
		}
	}
	return level
}

// Ends gives the sessions that c ends, if it ends any.
func (c *Command) Ends() []uint64 {
	switch {
	case kinds[c.Kind].writes != writesSessions:
		return nil
	case c.Session != 0:
		return []uint64{c.Session}
	}
	return c.Sessions
}

// ops gives the operations of both branches of a Txn.
func (c *Command) ops() iter.Seq[*Op] {
	return func(yield func(*Op) bool) {
		for _, list := range [...][]Op{c.Then, c.Else} {
			for i := range list {
				if !yield(&list[i]) {
					return
				}
			}
		}
	}
}

// What follows looks at the first bytes of an encoded command only.

// kindOf gives the kind of an encoded command, 0 if it has none.
func kindOf(raw []byte) Kind {
	if len(raw) < 2 || raw[0] != Version {
		return 0
	}
	return Kind(raw[1])
}

// LevelOf gives the feature level that an encoded command needs: a member of a lower one does not know it.
func LevelOf(raw []byte) uint32 { return max(1, kinds[kindOf(raw)].level) }

// NeedsOf gives what an encoded command [Command.Needs], if that is more than a cell has; else it may give less. Most commands
// are not decoded for it.
func NeedsOf(raw []byte, has uint32) uint32 {
	if has < 2 && len(raw) > partMax || has < levelTTL && kindOf(raw) == KindTxn {
		var c Command
		if Decode(raw, &c) == nil {
			return c.Needs()
		}
	}
	return LevelOf(raw)
}

// ForLeader reports whether an encoded command is a decision that only the cell leader may make.
func ForLeader(raw []byte) bool {
	k := kindOf(raw)
	if k == KindUnlock { // without a sequence it is the leader's: a MaxHold is over
		_, n := binary.Uvarint(raw[2:]) // Session
		if n <= 0 {
			return false
		}
		seq, m := binary.Uvarint(raw[2+n:])
		return m > 0 && seq == 0
	}
	return k.Sender() == ByLeader
}

// Frees reports whether an encoded command does nothing but give something back; see [Kind.GivesBack].
func Frees(raw []byte) bool { return kindOf(raw).GivesBack() }
