package monitor

import (
	"testing"
	"testing/synctest"
	"time"
)

// A history counts each outage beyond its limit once, and still shows an outage that outlasts the minute.
func TestHistoryCountsSuppressedConditionOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := History{maxEvents: 64}
		reportOutage := func(length time.Duration) {
			for began := time.Now(); time.Since(began) < length; time.Sleep(time.Second) {
				h.beginOpenEvent(Event{Kind: Silent, Who: "b"}, time.Since(began))
			}
		}
		for range maxEventsPerMinute + 2 {
			reportOutage(5 * time.Second)
			h.endOpenEvent(Silent, "b")
		}
		if all := h.LastHour(); len(all) != maxEventsPerMinute || all[len(all)-1].More != 2 {
			t.Errorf("got %+v, want %d events and 2 more", all, maxEventsPerMinute)
		}
		reportOutage(time.Minute)
		h.endOpenEvents(Silent)
		if all := h.LastHour(); all[len(all)-1].Lasted != time.Minute || len(h.counted) != 0 {
			t.Errorf("got %+v and the conditions %+v, want an outage of a minute and no condition", all, h.counted)
		}
	})
}
