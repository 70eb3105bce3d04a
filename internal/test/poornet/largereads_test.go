package poornet

import (
	"crypto/rand"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// newCellWithLargeTree returns one member with 2 MB below /tree, which no backup can compress.
func newCellWithLargeTree(t *testing.T) poorCell {
	t.Helper()
	cell := startCell(t, poorlink.New(1, lanRoundTrip), 1)
	for i := range 200 {
		value := make([]byte, 10_000)
		rand.Read(value)
		_, err := cell.Leader().Set(t.Context(), fmt.Sprint("/tree/", i), value)
		must(t, err)
	}
	return cell
}

// A distant client on a fast link gets a backup or a large tree in a few dozen round trips.
func TestLargeReadsTakeFewRoundTrips(t *testing.T) {
	roundTrips := []time.Duration{300 * time.Millisecond}
	if slow.Enabled() && !testing.Short() {
		roundTrips = append(roundTrips, 240*time.Millisecond, 260*time.Millisecond, 600*time.Millisecond)
	}
	for _, roundTrip := range roundTrips {
		runCase(t, roundTrip.String(), func(t *testing.T) {
			cell := newCellWithLargeTree(t)
			cell.net.SetDefaultRoundTrip(roundTrip)
			forBackup, forTree := cell.dial(), cell.dial()
			must(t, forBackup.Backup(within(t, 40*roundTrip), io.Discard))
			_, err := forTree.GetTree(within(t, 40*roundTrip), "/tree")
			must(t, err)
		})
	}
}

// A backup on a thin link leaves room for renewals and short calls, even if the link was congested
// during Dial.
func TestLargeReadsLeaveRoomOnThinLink(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const ms = time.Millisecond
	for _, roundTrip := range []struct{ atDial, later time.Duration }{{10 * ms, 10 * ms}, {300 * ms, 300 * ms}, {800 * ms, 10 * ms}} {
		runCase(t, fmt.Sprint(roundTrip.atDial, " then ", roundTrip.later), func(t *testing.T) {
			cell := newCellWithLargeTree(t)
			cell.net.SetDefaultRoundTrip(roundTrip.atDial)
			c := cell.dial()
			cell.net.SetDefaultRoundTrip(roundTrip.later)
			cell.setMemberLinks(poorlink.Link{Rate: poorlink.Mbit, Queue: time.Second})
			s, err := c.NewSession(t.Context(), chubby.SessionOptions{Lease: 3 * time.Second})
			must(t, err)
			active, done := s.Context(), make(chan error, 1)
			go func() { done <- c.Backup(t.Context(), io.Discard) }()
			time.Sleep(4 * time.Second) // The first parts are sized for an unknown link.
			for ; len(done) == 0; time.Sleep(37 * ms) {
				_, err := c.Stat(within(t, roundTrip.later+500*ms), "/tree")
				must(t, err)
			}
			must(t, <-done)
			must(t, active.Err())
		})
	}
}
