package candidacy

import (
	"testing"
	"time"
)

// An operator's request to change the application's leader reports success once another replica
// leads, even if the replicas have formed a new cell in the meantime.
func TestSwitchoverSeesLeaderOfNewCell(t *testing.T) {
	// Lock generations start over in a new cell, so the new leader can have the same generation as
	// the old leader.
	w := switchover{from: Lock{Leader: 1, Name: "a", Generation: 7}, invited: true}
	next, err := w.judge(&Election{Lock: Lock{Leader: 2, Name: "b", Generation: 7}}, time.Time{})
	if next != finish || err != nil {
		t.Errorf("got step %d, %v; want finish, nil", next, err)
	}
}
