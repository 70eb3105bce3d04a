package storage

import (
	"encoding/json"
	"testing"
)

// After a downgrade, a node still opens its data directory, even if the newer release added a field
// to the node's saved metadata.
func TestIdentityWithUnknownFieldOpens(t *testing.T) {
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		var fields map[string]any
		b, ok := unsealRecord(s.identityRecord().encode())
		if !ok {
			t.Fatal("no record")
		}
		if err := json.Unmarshal(b, &fields); err != nil {
			t.Fatal(err)
		}
		fields["Zone"] = "eu"
		b, err := json.Marshal(fields)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.file.Set(keyIdentity, sealRecord(b)); err != nil {
			t.Fatal(err)
		}
		if id := p.reopen(t, s).Identity(); id.ID != "n1" || id.Epoch != 7 {
			t.Errorf("identity is %+v", id)
		}
	})
}
