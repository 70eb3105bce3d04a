package wire_test

import (
	"bytes"
	"testing"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// Decoding and re-encoding the message that reports a crashed lock holder yields the original
// bytes.
func FuzzParseCrash(f *testing.F) {
	f.Add(wire.Encode(nil, &wire.Crash{Principal: "job", Sessions: []uint64{7, 9}}))
	f.Add([]byte{0, 0, 0, 0, 255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := wire.Decode[wire.Crash](b)
		if err == nil && !bytes.Equal(wire.Encode(nil, &c), b) {
			t.Errorf("%x decodes to %+v, which encodes to something else", b, c)
		}
	})
}
