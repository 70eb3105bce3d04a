package celltest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A watch that ends inside a transaction sets More, and a watch from that revision has all its events.
func TestWatchResumesInsideTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		for _, c := range []*chubby.Client{cell.Node(0).Client, cell.Dial()} {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			events := c.Watch(ctx, "/", chubby.WatchOptions{})
			if _, err := c.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet("/a", nil), chubby.OpSet("/b", nil)}}); err != nil {
				t.Fatal(err)
			}
			var last chubby.Event
			for e, err := range events {
				if err == nil && e.Path != "" {
					last = e
					cancel()
				}
			}
			if !last.More {
				t.Fatalf("the last event is %+v, want More", last)
			}

			ctx, stop := context.WithTimeout(t.Context(), time.Second)
			defer stop()
			paths := ""
			for e := range c.Watch(ctx, "/", chubby.WatchOptions{From: last.Revision}) {
				paths += e.Path
			}
			if paths != "/a/b" {
				t.Errorf("the resumed watch reported %q, want /a and /b", paths)
			}
		}
	})
}
