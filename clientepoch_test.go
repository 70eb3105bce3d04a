package chubby

import (
	"errors"
	"testing"

	"github.com/chubbygo/chubby/internal/base/pace"
)

// The answer that opens a session may be on its way while the cell begins anew. The session is not kept: another client may
// get its id in the new epoch.
func TestSessionOfLastEpochIsNotKept(t *testing.T) {
	c := newClient(nil, new(pace.Calls), terms{})
	c.newEpoch(5)
	if err := c.keep(&Session{id: 1, epoch: 4}); !errors.Is(err, ErrSessionExpired) {
		t.Errorf("a session of the last epoch: %v, want %v", err, ErrSessionExpired)
	}
	if err := c.keep(&Session{id: 2, epoch: 5}); err != nil {
		t.Errorf("a session of this epoch: %v", err)
	}
}
