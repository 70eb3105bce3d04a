package head

import (
	"encoding/json"
	"testing"
)

// A head that can be read can also be written again, because its next owner does that.
func FuzzHead(f *testing.F) {
	f.Add([]byte(`{"ChubbyMirror":1,"Cell":"orders","Epoch":7,"Phase":"running","Saved":{"Epoch":7,"Time":"2027-01-01T00:00:00Z"}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := Parse(b)
		if err != nil {
			return
		}
		h.Saved.Time = h.Saved.Time.UTC()
		if b, err = json.Marshal(h); err != nil {
			return // write reports a time that JSON cannot express
		}
		if again, err := Parse(b); err != nil || again.Epoch != h.Epoch || again.Saved.Epoch != h.Saved.Epoch || again.Saved.Index != h.Saved.Index {
			t.Fatalf("got %+v and %v, want %+v", again, err, h)
		}
	})
}
