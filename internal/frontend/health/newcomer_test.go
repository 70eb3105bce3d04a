package health

import (
	"testing"

	"github.com/chubbygo/chubby"
)

// A node that has just been taken in knows its leader, and no member yet. Its page must not say that the next machine may be replaced.
func TestNewcomerDoesNotKnowTheCell(t *testing.T) {
	r := Judge([]chubby.Probed{{Addr: "web-2:8900", Status: chubby.Status{
		ID: "web-2", Cell: "orders", CellID: "c0ffee", Role: chubby.RoleNonvoter, LeaderID: "web-0", Term: 7,
	}}}, View{Self: "web-2", Now: now})
	if r.State != Partial {
		t.Errorf("the page says\n%s", r.Text())
	}
}
