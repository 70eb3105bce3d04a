package wire

import "time"

// ReadLease asks a voter for a promise: to let votes wait for a while, on behalf of a round of the cell leader of Term. With For = 0 it
// takes back what that leader was promised for its rounds up to that one.
type ReadLease struct {
	Term  uint64
	For   time.Duration
	Round uint64
}

// AppendReadLease encodes t.
func AppendReadLease(b []byte, t *ReadLease) []byte {
	return le.AppendUint64(le.AppendUint64(le.AppendUint64(b, t.Term), uint64(t.For)), t.Round)
}

// ParseReadLease decodes what AppendReadLease made.
func ParseReadLease(b []byte) (ReadLease, error) {
	d := decoder{b: b}
	t := ReadLease{Term: d.u64(), For: d.duration(), Round: d.u64()}
	if err := d.end(); err != nil {
		return ReadLease{}, err
	}
	return t, nil
}
