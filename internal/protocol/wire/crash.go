package wire

// KindCrash is the call by which a member tells the Raft leader that a process has exited. It
// crosses the wire: do not renumber. The request is a Crash. The response is empty, and comes when
// the sessions have ended.
const KindCrash = FirstRPCKind + 20

// Crash names the sessions of a process that is proved to have ended.
type Crash struct {
	Principal string // the principal as which the process had authenticated
	Sessions  []uint64
}

// AppendCrash encodes c.
func AppendCrash(b []byte, c *Crash) []byte {
	b = putBytes(b, c.Principal)
	b = le.AppendUint32(b, uint32(len(c.Sessions)))
	for _, id := range c.Sessions {
		b = le.AppendUint64(b, id)
	}
	return b
}

// ParseCrash decodes what AppendCrash made.
func ParseCrash(b []byte) (Crash, error) {
	d := newDecoder(b)
	return finish(&d, Crash{Principal: d.string(), Sessions: list(&d, sessionBytes, d.Uint64)})
}
