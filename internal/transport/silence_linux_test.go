package transport

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/hook"
)

// A request from one node to another still succeeds if the receiving process freezes for a while
// but its machine stays reachable.
func TestCallSurvivesStalledPeerWhoseKernelStillAcks(t *testing.T) {
	// The freeze lasts twice as long as the timeout after which a connection without traffic counts
	// as dead.
	// The test runs in real time, because only real sockets acknowledge data.
	t.Parallel()
	var busy hook.Gate
	patient := func(c *Config) {
		c.Heartbeat, c.Patience = testHeartbeat, pace.NewAdaptiveTimeout(testHeartbeat, time.Hour)
	}
	a := newTestTransport(t, nil, "a", patient)
	b := newTestTransport(t, nil, "b", func(c *Config) { patient(c); c.Gate = &busy })
	meet(a, b)
	b.Handle(kindEcho, echo)
	// Retry the first call, because a slow machine may need several dials.
	for opening := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if _, err := a.Call(t.Context(), b.cfg.Server, kindEcho, nil); err == nil {
			break
		} else if time.Since(opening) > time.Minute {
			t.Fatal(err)
		}
	}
	b.Handle(kindHang, func(_ context.Context, _ PeerInfo, payload []byte) ([]byte, error) {
		busy.Shut()
		defer busy.Open()
		time.Sleep(2 * a.streamTimeout)
		return payload, nil
	})
	if answer, err := a.Call(t.Context(), b.cfg.Server, kindHang, []byte("x")); err != nil || string(answer) != "x" {
		t.Errorf("answer %q, %v", answer, err)
	}
}
