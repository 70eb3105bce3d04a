package candidacy

import (
	"testing"
	"time"
)

// A switchover completes when another candidate leads in a recreated cell, even if the lock's
// generation number happens to be unchanged.
func TestSwitchoverSeesLeaderOfNewCell(t *testing.T) {
	w := switchover{from: Lock{Leader: 1, Name: "a", Generation: 7}, invited: true}
	next, err := w.judge(&Election{Lock: Lock{Leader: 2, Name: "b", Generation: 7}}, time.Time{})
	if next != finish || err != nil {
		t.Errorf("got step %d, %v; want finish, nil", next, err)
	}
}
