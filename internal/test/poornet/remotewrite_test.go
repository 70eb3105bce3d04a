package poornet

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A remote client's write moves to another member if the nearest one, a follower, loses its large packets.
func TestRemoteWriteLeavesMTUHole(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for moment := range time.Duration(6) {
		offset := moment * 14 * time.Millisecond
		runCase(t, fmt.Sprint("after ", offset), func(t *testing.T) {
			cell := newCell(t, 3)
			cell.net.SetDefaultRoundTrip(400 * time.Microsecond)
			link := poorlink.Link{Jitter: 400 * time.Microsecond}
			cell.setMemberLinks(link)
			cell.net.SetLink(clientHost, link)
			cell.net.SetRoundTrip(clientHost, "n0", lanRoundTrip)
			cell.net.SetRoundTrip(clientHost, "n2", lanRoundTrip)
			client := cell.dial()
			writeValues(t, client, 1, 0)
			time.Sleep(2*time.Second + offset)
			link.MTUHole = true
			cell.net.SetLink("n1", link)
			began := time.Now()
			_, err := client.Set(within(t, 2*time.Minute), "/key", make([]byte, 1900))
			t.Log("took", time.Since(began))
			must(t, err)
		})
	}
}

// An import keeps 8 s of writes in the Raft leader's queue, and a follower's connections are reset every
// 10 s. A remote client of that follower still opens sessions nearly as often as the follower itself writes.
func TestRemoteWriteKeepsWaitingAfterOneReset(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 3)
		client := cell.dial("n1:1")
		for i := range 3 {
			cell.SlowDisk(i, 300*time.Millisecond)
			defer cell.SlowDisk(i, 0)
		}
		startLoad(t, 330, newWrite(cell.Node(0).Client, 10_000))
		time.Sleep(time.Second)
		writes := startLoad(t, 1, newWrite(cell.Node(1).Client, 0))
		openings := startLoad(t, 1, func(ctx context.Context) error {
			_, err := client.NewSession(ctx, chubby.SessionOptions{})
			return err
		})
		for range 6 {
			time.Sleep(10 * time.Second)
			cell.net.Reset("n1", "n0")
		}
		opened, written := openings.succeeded.Load(), writes.succeeded.Load()
		t.Log("sessions:", opened, "writes:", written)
		if written == 0 || 3*opened < 2*written {
			t.Error("want at least two sessions for three writes")
		}
	})
}
