package poornet

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
)

// A remote client that keeps reading a large value still names an outage, so RunLeader outlasts it despite MaxRetries.
func TestLargeResponsesDoNotHideOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newPlainCell(t, 3, withHeartbeat(time.Second))
		c := cell.DialWith(func(o *chubby.DialOptions) { o.MaxRetries = 1 })
		_, err := c.Set(t.Context(), "/large", make([]byte, 10_000))
		must(t, err)
		time.Sleep(time.Second) // All members have the value.
		var reader sync.WaitGroup
		defer reader.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		reader.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
				_, _ = c.FastGet(ctx, "/large") // It needs no quorum.
			}
		})
		cell.Partition([]int{0}, []int{1}, []int{2})
		defer time.AfterFunc(10*time.Second, cell.Heal).Stop()
		time.Sleep(time.Second)
		must(t, c.RunLeader(ctx, "/leader", nil, func(context.Context, *chubby.Leadership) error { return nil }))
	})
}

// A call that times out behind a download does not blame a healthy cell, even if the link has stalled
// some seconds earlier.
func TestCallBehindDownloadDoesNotBlameCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 1)
		_, err := cell.Leader().Set(t.Context(), "/large", make([]byte, 250_000))
		must(t, err)
		c := cell.dial()
		thin := poorlink.Link{Rate: 128 * poorlink.Kbit, Queue: 100 * time.Millisecond}
		cell.setMemberLinks(thin)
		download := make(chan error, 1)
		go func() {
			_, err := c.Get(t.Context(), "/large")
			download <- err
		}()
		getSmall := func() {
			t.Helper()
			_, err := c.Get(within(t, 2*time.Second), "/small")
			if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, chubby.ErrNoLeader) || errors.Is(err, chubby.ErrNoQuorum) {
				t.Errorf("got %v, want a timeout that names no outage", err)
			}
		}
		time.Sleep(time.Second)
		getSmall()
		cell.setMemberLinks(poorlink.Link{Down: true})
		time.Sleep(1200 * time.Millisecond)
		cell.setMemberLinks(thin)
		time.Sleep(3 * time.Second)
		getSmall()
		must(t, <-download)
	})
}
