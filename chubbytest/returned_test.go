package chubbytest_test

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// campaigning is a service with its own loop around Campaign.
func campaigning(resigns bool) func() chubbytest.Service {
	return unchecked(func(ctx context.Context, p *process) error {
		for {
			l, err := p.Node.Campaign(ctx, "/job", nil)
			if err != nil {
				return err
			}
			_ = every(time.Second, poll)(l.Context(), p, l.Sequencer())
			if resigns {
				_ = l.Resign(ctx)
			}
		}
	})
}

// Simulate fails a loop that campaigns again without Resign, even if Check notices nothing.
func TestLoopAroundCampaignMustResignAfterLoss(t *testing.T) {
	mustFail(t, under("quorum loss"), campaigning(false), "is stuck as the leader of /job", "Always call Resign")
	mustPass(t, under("quorum loss"), campaigning(true))
}
