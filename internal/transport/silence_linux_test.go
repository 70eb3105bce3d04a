package transport

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/hook"
)

// A process says nothing for twice the stream's timeout, while its kernel acknowledges. The stream
// stays open, so a call that was sent on it gets its answer. Only real sockets acknowledge, so the
// silence is real time; a slow machine only makes it longer.
func TestStreamOutlastsBusyProcess(t *testing.T) {
	t.Parallel()
	var busy hook.Gate
	patient := func(c *Config) {
		c.Heartbeat, c.Patience = testHeartbeat, pace.NewPatience(testHeartbeat, time.Hour)
	}
	a := newTestTransport(t, nil, "a", patient)
	b := newTestTransport(t, nil, "b", func(c *Config) { patient(c); c.Gate = &busy })
	meet(a, b)
	b.Handle(kindEcho, echo)
	for opening := time.Now(); ; time.Sleep(10 * time.Millisecond) { // A slow machine may need several dials.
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
