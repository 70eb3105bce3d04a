package wire

import "time"

// Kinds of operators' calls. They cross the wire: do not renumber.
const (
	KindManaged = FirstRPCKind + 9     // request: a member's MemberCall; response: MemberAnswer
	KindManage  = FirstClientKind + 19 // request: a client's MemberCall; response: MemberAnswer
	KindBackup  = FirstClientKind + 20 // request: BackupCall; response: BackupPart
	KindStatus  = FirstFoundKind + 2   // request: empty or JSON; response: the node's status as JSON
)

// ManageTime returns how long a member works on a client's MemberCall before it says that it has no
// response yet. That is as long as the Raft leader takes for one attempt at a change of members.
func ManageTime(heartbeat time.Duration) time.Duration {
	return max(5*time.Second, 10*heartbeat) + time.Second
}

// BackupCall asks for a part of a backup.
type BackupCall struct {
	// Number is an id that the client chose. Under it the member keeps the state as it was when the
	// backup began.
	Number uint64
	At     uint64 // bytes of the backup received so far; 0 begins a backup
	Most   uint32 // most bytes in the next part
}

// BackupPart is one part of a backup.
type BackupPart struct {
	More bool // more parts follow
	Data []byte
}
