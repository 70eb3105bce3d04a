package candidacy

import (
	"testing"
	"time"
)

// If the cell is recreated during a manual change of leader (switchover), the switchover recognizes
// the new leader and succeeds, although the counter in the fencing tokens has started over.
func TestSwitchoverSeesLeaderOfNewCell(t *testing.T) {
	w := switchover{from: Lock{Leader: 1, Name: "a", Generation: 7}, invited: true}
	next, err := w.judge(&Election{Lock: Lock{Leader: 2, Name: "b", Generation: 7}}, time.Time{})
	if next != finish || err != nil {
		t.Errorf("got step %d, %v; want finish, nil", next, err)
	}
}
