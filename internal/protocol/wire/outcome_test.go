package wire

import (
	"bytes"
	"testing"

	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/test/allocs"
)

// Any bytes that decode as the Raft leader's response to a write must encode back to the same
// bytes.
func FuzzParseOutcome(f *testing.F) {
	f.Add(AppendOutcome(nil, Applied, &command.Result{Code: command.Conflict, Revision: 7}))
	f.Add([]byte{byte(Refused), byte(Unknown)})
	f.Fuzz(func(t *testing.T, b []byte) {
		defer allocs.Watch(t)()
		s, r, rest, err := ParseOutcome(b)
		if err != nil {
			return
		}
		again := AppendOutcome(nil, s, &r)
		if !bytes.Equal(again, b[:len(b)-len(rest)]) {
			t.Fatalf("%x decodes and encodes to %x", b, again)
		}
	})
}
