package leadership

import (
	"time"

	"github.com/chubbygo/chubby/internal/command"
	"github.com/chubbygo/chubby/internal/pace"
)

// clearLeftovers has the state machine remove, step by step, what sessions with very many ephemeral entries left behind;
// see leftovers.go in internal/state. Each step waits for the one before it, so that what callers write comes between them.
func (t *Term) clearLeftovers() {
	pause := time.NewTicker(pace.Together(leaseTick))
	defer pause.Stop()
	for {
		paths := t.node.Root().Leftovers()
		if len(paths) > 0 && t.node.Log.Decide(t.ctx, &command.Command{Kind: command.KindClearLeftovers, Paths: paths}) {
			continue
		}
		select {
		case <-pause.C:
			pause.Reset(pace.Together(leaseTick))
		case <-t.ctx.Done():
			return
		}
	}
}
