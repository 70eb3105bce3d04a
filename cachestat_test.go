package chubby_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A client with a cache reaches only followers. It reads the same Stat as a reader without a cache.
func TestCachedStatThroughAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cell := t.Context(), chubbytest.NewCell(t, 3)
		leader := cell.Leader()
		cell.CutClients(cell.Index(leader))
		for path, o := range map[string]chubby.CreateOptions{"/timed": {TTL: time.Hour}, "/owned": {Ephemeral: true}} {
			want, err := leader.Create(ctx, path, nil, o)
			noErr(t, err)
			client := cell.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 })
			for range 5 { // the first reads may pass the cache by, the next fills it, the last finds it
				if got, err := client.Stat(ctx, path); err != nil || got != want {
					t.Fatalf("%s: %+v, %v; want %+v", path, got, err, want)
				}
				time.Sleep(100 * time.Millisecond)
			}
		}
	})
}
