package client_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/transport"
)

// A client whose members restart with a build that is too old advises an upgrade, not another secret.
func TestClientOfOldMembersAdvisesUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		m := newMember(t, net, "a", 1, 1)
		var log bytes.Buffer
		o := config(net, m)
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		c, _ := dial(t, o)
		_ = m.Close()
		newMemberWith(t, net, "a", 1, 1, func(c *transport.Config) { c.Level = wire.MinLevel - 1 })
		time.Sleep(time.Minute)
		c.Close()
		if got := log.String(); !strings.Contains(got, "upgrade the members") || strings.Contains(got, "secret") {
			t.Errorf("the log is:\n%s", got)
		}
	})
}

// A client does not send a member a command above that member's feature level, and returns ErrConflict.
func TestCommandAboveMembersLevelIsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		m := newMember(t, net, "a", 1, 1)
		c, _ := dial(t, config(net, m))
		_, err := c.Propose(t.Context(), command.Append(nil, &command.Command{Kind: command.KindProbe}), false, nil)
		if sent := m.times(wire.KindPropose); !errors.Is(err, fault.ErrConflict) || errors.Is(err, fault.ErrUncertain) || sent > 0 {
			t.Errorf("got %v after %d requests, want ErrConflict after none", err, sent)
		}
	})
}
