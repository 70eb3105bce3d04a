package wire

import (
	"bytes"
	"testing"
)

// A farewell decodes with and without a term, and encodes to the same bytes again.
func FuzzFarewell(f *testing.F) {
	f.Add([]byte{3})
	f.Add([]byte{1, 7, 0, 0, 0, 0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := Decode[FarewellMessage](b)
		if isValid := len(b) == 1 || len(b) == 9; isValid != (err == nil) {
			t.Fatalf("%x: got the error %v", b, err)
		}
		if again := Encode(nil, &m); err == nil && !bytes.Equal(again, b) {
			t.Fatalf("%x encodes to %x", b, again)
		}
	})
}
