package world

import (
	"testing"
	"time"
)

// A world reaches the process that plays it as text, which must lose nothing.
func TestStringDescribesWholeWorld(t *testing.T) {
	for seed := range 50 {
		want := Draw(seed)
		if got, err := Plain().With(want.String()); err != nil || got != want {
			t.Errorf("got %v and %v, want %v", got, err, want)
		}
	}
}

func TestWithRejectsMistakes(t *testing.T) {
	for _, text := range []string{"colour=red", "rtt=40", "loss", "fault=fire", "writer=9"} {
		if _, err := Plain().With(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

// Each large value needs a round trip of its own, however many writers there are.
func TestNeedAllowsForOneEntryInFlight(t *testing.T) {
	w := Plain()
	w.RoundTrip, w.Writers, w.ValueBytes = 250*time.Millisecond, 40, 64<<10
	if got, want := w.Need(40), 10*time.Second; got < want || got > 2*want {
		t.Errorf("40 writes need %v, want a little over %v", got, want)
	}
}
