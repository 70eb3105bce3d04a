package poornet

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A remote client's NewSession waits behind the client's own uploads, of which each takes 1.6 s. It returns
// a session that works, even if the wait was longer than the lease and the grace period.
func TestSessionOpensBehindUploads(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	short := chubby.SessionOptions{Lease: 3 * time.Second, Grace: time.Second}
	for _, c := range []struct {
		name             string
		members, uploads int
		start            func(*testing.T, int, call) *load
		options          chubby.SessionOptions
	}{
		{name: "endless uploads", members: 3, uploads: 10, start: startLoad},
		{name: "endless uploads and short lease", members: 3, uploads: 5, start: startLoad, options: short},
		{name: "endless uploads to lone member", members: 1, uploads: 5, start: startLoad, options: short},
		{name: "one batch", members: 3, uploads: 40, start: startBurst},
		{name: "one batch and short lease", members: 3, uploads: 4, start: startBurst, options: short},
	} {
		runCase(t, c.name, func(t *testing.T) {
			cell := newCell(t, c.members)
			client := cell.dial()
			writeValues(t, client, 1, 0)
			cell.net.SetLink(clientHost, poorlink.Link{Rate: poorlink.Mbit, Queue: 50 * time.Millisecond})
			defer cell.net.SetLink(clientHost, poorlink.Link{})
			c.start(t, c.uploads, newWrite(client, 200_000))
			time.Sleep(100 * time.Millisecond)
			ctx := within(t, 2*time.Minute)
			session, err := client.NewSession(ctx, c.options)
			must(t, err)
			_, err = session.Lock(ctx, "/job")
			must(t, err)
		})
	}
}
