package wire_test

import (
	"bytes"
	"testing"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// A node sends the Raft leader a message when a lock holder crashes. Decoding such a message and
// encoding it again yields the original bytes.
func FuzzParseCrash(f *testing.F) {
	f.Add(wire.AppendCrash(nil, &wire.Crash{Principal: "job", Sessions: []uint64{7, 9}}))
	f.Add([]byte{0, 0, 0, 0, 255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := wire.ParseCrash(b)
		if err == nil && !bytes.Equal(wire.AppendCrash(nil, &c), b) {
			t.Errorf("%x decodes to %+v, which encodes to something else", b, c)
		}
	})
}
