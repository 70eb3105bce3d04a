package chubbytest_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

type failOnRisk struct{ t *testing.T }

func (w failOnRisk) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "at risk") {
		w.t.Errorf("a node has logged %s", line)
	}
	return len(line), nil
}

// The nodes of a test's cell log no risk, and their simulated disks count as disks.
func TestCellLogsNoRisk(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		c := chubbytest.NewCell(t, 1, func(o *chubby.Options) {
			o.Expect, o.HeartbeatTimeout = 1, 2*time.Second
			o.Logger = slog.New(slog.NewTextHandler(failOnRisk{t}, nil))
		})
		c.Leader()
		withDisk := c.Add(func(o *chubby.Options) { o.Expect = 0 }) // The replica's Join does not list this voter.
		time.Sleep(4 * time.Minute)
		if replica, other := c.Node(0).Status().Risks, c.Node(withDisk).Status().Risks; len(replica) != 1 || other != nil {
			t.Errorf("the risks are %q and %q, want one on the replica only", replica, other)
		}
	})
}
