package engine

import (
	"errors"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cell"
)

// If a member has moved and is known under two addresses, a status query uses the address at which
// that member responds.
func TestProbePicksAddressWithExpectedMember(t *testing.T) {
	of := func(id string) []byte { return []byte(`{"ID":"` + id + `","Cell":"c"}`) }
	silent := errors.New("silent")
	told := map[string]cell.ProbeResult{
		"a:1": {Addr: "a:1", Err: silent}, "b:1": {Addr: "b:1", Status: of("b")}, "c:1": {Addr: "c:1", Status: of("c")},
	}
	for _, c := range []struct {
		id    string
		addrs []string
		want  string
		err   error
	}{
		{"b", []string{"a:1", "b:1"}, "b:1", nil},
		{"b", []string{"c:1", "b:1"}, "b:1", nil},
		{"b", []string{"c:1", "a:1"}, "a:1", silent},
		{"b", []string{"c:1"}, "c:1", fault.ErrWrongCell},
		{"", []string{"c:1"}, "c:1", nil},
	} {
		if got := (peerAddresses{c.id, c.addrs}).pickAnswer(told); got.Addr != c.want || !errors.Is(got.Err, c.err) {
			t.Errorf("%q of %q: %+v", c.id, c.addrs, got)
		}
	}
}
