package wire

import "time"

// KindLocks is the call by which a dialled client asks how locks stand, the paths of which it need not know. It crosses the wire: do
// not renumber.
const KindLocks = FirstClientKind + 21 // a LocksCall; a LocksAnswer

// LocksCall asks for the lock at Path, or for a part of those at and below it that somebody holds or waits for.
type LocksCall struct {
	Path         string
	Below        bool
	After        string // with Below: the part begins behind this path; "" = with the first
	Most         uint32 // with Below: locks that the part may have
	Session, Seq uint64 // a Lock command that waits there: how many are ahead is counted for it; 0 = none
}

// LocksAnswer is what a member has to say.
type LocksAnswer struct {
	Revision uint64
	Locks    []LockAt
	Next     string // there may be more behind this path; "" = no
	Epoch    uint64 // as in Answer
}

// LockAt says how the lock at Path stands, and more of it than an Answer.
type LockAt struct {
	Path  string
	State LockState
	Ahead int        // calls in the queue before the one that was named; all of them if none was
	Held  []HeldTime // of each holder of State
}

// HeldTime is about how long somebody has held a lock.
type HeldTime struct {
	Time    time.Duration
	AtLeast bool // it may be much longer
}

// AppendLocksCall encodes c.
func AppendLocksCall(b []byte, c *LocksCall) []byte {
	b = putBool(putBytes(b, c.Path), c.Below)
	b = le.AppendUint32(putBytes(b, c.After), c.Most)
	return le.AppendUint64(le.AppendUint64(b, c.Session), c.Seq)
}

// ParseLocksCall decodes what AppendLocksCall made.
func ParseLocksCall(b []byte) (LocksCall, error) {
	d := newDecoder(b)
	c := LocksCall{Path: d.string(), Below: d.Bool(), After: d.string(), Most: d.Uint32(), Session: d.Uint64(), Seq: d.Uint64()}
	if c.Below && c.Most == 0 {
		d.Fail("a part of no locks")
	}
	return finish(&d, c)
}

// AppendLocksAnswer encodes a.
func AppendLocksAnswer(b []byte, a *LocksAnswer) []byte {
	b = le.AppendUint64(b, a.Revision)
	b = le.AppendUint32(b, uint32(len(a.Locks)))
	for i := range a.Locks {
		l := &a.Locks[i]
		b = putLockState(putBytes(b, l.Path), &l.State)
		b = le.AppendUint64(b, uint64(l.Ahead))
		for _, h := range l.Held {
			b = putBool(le.AppendUint64(b, uint64(h.Time)), h.AtLeast)
		}
	}
	return putBytes(b, a.Next)
}

// ParseLocksAnswer decodes what AppendLocksAnswer made.
func ParseLocksAnswer(b []byte) (LocksAnswer, error) {
	d := newDecoder(b)
	a := LocksAnswer{Revision: d.Uint64()}
	const least = 4 + 1 + 8 + 4 + 8 + 1 + 8
	a.Locks = list(&d, least, func() LockAt {
		l := LockAt{Path: d.string(), State: d.lockState(), Ahead: d.size()}
		for range l.State.Holders {
			l.Held = append(l.Held, HeldTime{d.duration(), d.Bool()})
		}
		return l
	})
	a.Next = d.string()
	return finish(&d, a)
}
