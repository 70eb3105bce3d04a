package mirror

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/node/head"
)

// The log and the status both warn of a pause if a cell without Join cannot renew its head, and only then.
func TestTroubleWarnsOfPause(t *testing.T) {
	for name, c := range map[string]struct {
		lease        *head.Lease
		isHead, want bool
	}{
		"the head without Join": {new(head.Lease), true, true},
		"a save without Join":   {new(head.Lease), false, false},
		"the head with Join":    {nil, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			var m Mirror
			m.config.Lease, m.config.Logger = c.lease, slog.New(slog.NewTextHandler(&log, nil))
			last := &m.saveTrouble
			if c.isHead {
				last = &m.headTrouble
			}
			last.Store(&trouble{since: time.Now().Add(-troubleAfter)})
			m.noteTrouble(last, errors.New("the store is down"))
			r, _ := m.Risk()
			for _, text := range []string{log.String(), r.Fix} {
				if !strings.Contains(text, "repair the store") || strings.Contains(text, "pauses") != c.want {
					t.Errorf("got %q; want a warning of a pause: %t", text, c.want)
				}
			}
		})
	}
}
