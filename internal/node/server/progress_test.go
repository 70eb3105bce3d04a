package server

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// startQuietWatch registers a watch that gets no events, and asks for so many of its parts. The channel
// gets the revision of each part.
func (v *visitor) startQuietWatch(t *testing.T, parts int) <-chan uint64 {
	t.Helper()
	call := wire.Encode(nil, &wire.WatchCall{Number: 1, Path: "/quiet"})
	if _, err := v.Call(t.Context(), wire.KindWatch, call); err != nil {
		t.Fatal(err)
	}
	revisions := make(chan uint64, parts)
	go func() {
		for range parts {
			b, err := v.Call(t.Context(), wire.KindNext, wire.Encode(nil, new(uint64(1))))
			if err != nil {
				return // the test has ended
			}
			part, err := wire.Decode[wire.Watched](b)
			if err != nil {
				t.Error(err)
			}
			revisions <- part.Done
		}
	}()
	synctest.Wait()
	return revisions
}

// A quiet watch reports the current revision, and does so early only if a snapshot has passed its client.
func TestQuietWatchReportsEarlyOnlyAfterSnapshot(t *testing.T) {
	for _, c := range []struct {
		name            string
		write, snapshot bool
		least, most     time.Duration
	}{
		{"snapshot without a write", false, true, wire.WatchTime, wire.WatchTime},
		{"write without a snapshot", true, false, wire.WatchTime, wire.WatchTime},
		{"write and snapshot", true, true, 4 * time.Second, 5 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			inCell(t, func(t *testing.T, a *alone, visit func() *visitor) {
				v := visit().attach(t)
				revisions, began := v.startQuietWatch(t, 1), time.Now()
				if c.write {
					v.open(t)
				}
				if c.snapshot {
					a.clients.SnapshotTaken(a.Root().Revision())
				}
				if got, want := <-revisions, a.Root().Revision(); got != want {
					t.Errorf("the watch reports revision %d, want %d", got, want)
				}
				if took := time.Since(began).Round(time.Millisecond); took < c.least || took > c.most {
					t.Errorf("the report came after %v, want %v to %v", took, c.least, c.most)
				}
			})
		})
	}
}

// A member that closes waits only for clients that have not confirmed its report, and only briefly.
func TestReportWatchProgressWaitsBriefly(t *testing.T) {
	for _, c := range []struct {
		name           string
		parts, reports int
		want           time.Duration
	}{
		{"client confirms", 2, 1, 0},
		{"client is frozen", 1, 1, closeReportTimeout},
		{"client does not wait for events", 0, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			inCell(t, func(t *testing.T, a *alone, visit func() *visitor) {
				v := visit().attach(t)
				revisions := v.startQuietWatch(t, c.parts)
				v.open(t)
				began := time.Now()
				a.clients.ReportWatchProgress()()
				took := time.Since(began).Round(time.Millisecond)
				if took != c.want || len(revisions) != c.reports {
					t.Errorf("%d reports after %v, want %d after %v", len(revisions), took, c.reports, c.want)
				}
			})
		})
	}
}
