package mixed

import (
	"fmt"
	"io"
	"time"
)

// Event says what a Record reports.
type Event string

// The events. A term is one call of the function that runs under the lock or as the leader.
const (
	Wrote  Event = "wrote"  // the cell has acknowledged the creation of a key
	Began  Event = "began"  // a term has begun
	Worked Event = "worked" // a term has used the protected resource
	Ended  Event = "ended"  // a term has used the protected resource for the last time
)

// RecordBytes is the size of each record in the ledger. It divides the size of a page, because
// SIGKILL can cut off a write at the end of a page.
const RecordBytes = 128

// Record is a line of the ledger. All processes append to that file, so it orders their events.
type Record struct {
	Event   Event
	Process string // differs after each restart
	Path    string // the key, the lock or the election

	Revision uint64        // with Wrote
	TTL      time.Duration // with Wrote

	Epoch, Generation uint64 // the fencing token of a term
}

// Key returns the key that a record of Wrote reports.
func (r Record) Key() Key { return Key{Value: r.Path + " by " + r.Process, TTL: r.TTL} }

// AppendTo writes the record in one call of w.
func (r Record) AppendTo(w io.Writer) error {
	line := fmt.Sprintf("%s %s %s %d %d %d %d", r.Event, r.Process, r.Path, r.Revision, r.TTL, r.Epoch, r.Generation)
	_, err := fmt.Fprintf(w, "%-*s\n", RecordBytes-1, line)
	return err
}

// ParseRecord reads what AppendTo has written.
func ParseRecord(line string) (r Record, err error) {
	_, err = fmt.Sscan(line, &r.Event, &r.Process, &r.Path, &r.Revision, &r.TTL, &r.Epoch, &r.Generation)
	return r, err
}
