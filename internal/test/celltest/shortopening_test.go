package celltest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A remote client's NewSession returns a live session, although it has waited for longer than a short lease without grace.
func TestRemoteSessionWithShortLeaseSurvivesSlowOpening(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lease = 2 * time.Second
		cell := chubbytest.NewCell(t, 1)
		client := cell.Dial()
		if _, err := client.Set(t.Context(), "/key", nil); err != nil {
			t.Fatal(err)
		}
		cell.SlowDisk(0, lease+time.Second)
		s, err := client.NewSession(t.Context(), chubby.SessionOptions{Lease: lease, Grace: -1})
		cell.SlowDisk(0, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Lock(t.Context(), "/job"); err != nil {
			t.Error(err)
		}
	})
}
