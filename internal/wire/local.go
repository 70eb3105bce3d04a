package wire

import "time"

// Kinds of calls of members that cache. They cross the wire: do not renumber.
const (
	KindLocalFill  = FirstRPCKind + 3 // a LocalCall; a LocalAnswer
	KindLocalRenew = FirstRPCKind + 4 // the same
	KindLocalPoll  = FirstRPCKind + 5 // the same, when there is something to drop
)

// LocalCall is a CacheCall of a member, which needs no session for it.
type LocalCall = CacheCall

// LocalAnswer is what the cell leader says to it. No contents travel: the member has them.
type LocalAnswer struct {
	CacheAnswer               // without an Answer
	Lasts       time.Duration // how long the lease is that was granted, from the sending of the call
	Index       uint64        // to a fill: a state that has everything up to here has what was registered
}

// AppendLocalAnswer encodes a.
func AppendLocalAnswer(b []byte, a *LocalAnswer) []byte {
	b = appendGrant(b, &a.CacheAnswer)
	return le.AppendUint64(le.AppendUint64(b, uint64(a.Lasts)), a.Index)
}

// ParseLocalAnswer decodes what AppendLocalAnswer made.
func ParseLocalAnswer(b []byte) (LocalAnswer, error) {
	d := newDecoder(b)
	a := LocalAnswer{CacheAnswer: d.grant()}
	a.Lasts, a.Index = d.duration(), d.Uint64()
	return finish(&d, a)
}
