package candidacy

import (
	"testing"
	"time"
)

// A manual change of leader (switchover) succeeds when another candidate wins in a recreated cell,
// even if the new leader's lock has the same generation number as the old leader's.
func TestSwitchoverSeesLeaderOfNewCell(t *testing.T) {
	w := switchover{from: Lock{Leader: 1, Name: "a", Generation: 7}, invited: true}
	next, err := w.judge(&Election{Lock: Lock{Leader: 2, Name: "b", Generation: 7}}, time.Time{})
	if next != finish || err != nil {
		t.Errorf("got step %d, %v; want finish, nil", next, err)
	}
}
