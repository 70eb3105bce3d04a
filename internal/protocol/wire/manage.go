package wire

import "time"

// Kinds of calls of those who look after a cell. They cross the wire: do not renumber.
const (
	KindManaged = FirstRPCKind + 9     // a MemberCall of a member; a MemberAnswer
	KindManage  = FirstClientKind + 19 // a MemberCall of a dialled client; a MemberAnswer
	KindBackup  = FirstClientKind + 20 // a BackupCall; a BackupPart
	KindStatus  = FirstFoundKind + 2   // nothing, or a question as JSON; what the node knows of itself, as JSON
)

// ManageTime is how long a member tries for a client to do what a MemberCall asks for, before it says that it has no answer yet.
// It is as long as the cell leader takes for one attempt at a change of members.
func ManageTime(heartbeat time.Duration) time.Duration {
	return max(5*time.Second, 10*heartbeat) + time.Second
}

// BackupCall asks for a part of a backup.
type BackupCall struct {
	Number uint64 // names the backup, which the member keeps as it was when it began. The client chose it
	At     uint64 // how many bytes of it have come; 0 begins one
	Most   uint32 // bytes that the next part may have
}

// BackupPart is one.
type BackupPart struct {
	More bool // others follow; after the last one the backup is whole
	Data []byte
}

// AppendBackupCall encodes c.
func AppendBackupCall(b []byte, c *BackupCall) []byte {
	return le.AppendUint32(le.AppendUint64(le.AppendUint64(b, c.Number), c.At), c.Most)
}

// ParseBackupCall decodes what AppendBackupCall made.
func ParseBackupCall(b []byte) (BackupCall, error) {
	d := newDecoder(b)
	c := BackupCall{Number: d.Uint64(), At: d.Uint64(), Most: d.Uint32()}
	if c.Most == 0 {
		d.Fail("a part of no bytes")
	}
	return finish(&d, c)
}

// AppendBackupPart encodes p.
func AppendBackupPart(b []byte, p *BackupPart) []byte { return putBytes(putBool(b, p.More), p.Data) }

// ParseBackupPart decodes what AppendBackupPart made. Data aliases b.
func ParseBackupPart(b []byte) (BackupPart, error) {
	d := newDecoder(b)
	return finish(&d, BackupPart{More: d.Bool(), Data: d.bytes()})
}
