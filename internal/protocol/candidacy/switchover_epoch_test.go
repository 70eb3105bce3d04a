package candidacy

import (
	"testing"
	"time"
)

// A request to move the application's leadership to another replica finishes when that replica
// takes over, even if the cluster was re-created in the meantime.
func TestSwitchoverSeesLeaderOfNewCell(t *testing.T) {
	// Lock generations start over in a new cell, so the new leader can have the same generation as
	// the old leader.
	w := switchover{from: Lock{Leader: 1, Name: "a", Generation: 7}, invited: true}
	next, err := w.judge(&Election{Lock: Lock{Leader: 2, Name: "b", Generation: 7}}, time.Time{})
	if next != finish || err != nil {
		t.Errorf("got step %d, %v; want finish, nil", next, err)
	}
}
