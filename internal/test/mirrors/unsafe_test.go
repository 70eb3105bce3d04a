package mirrors

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/memmirror"
)

// careless is a store that ignores the condition that a value is missing, or that it has a version, or both.
type careless struct {
	*memmirror.Link
	ignoresMissing, ignoresVersion atomic.Bool
}

func (c *careless) Swap(ctx context.Context, name, version string, value []byte) error {
	if version == "" && c.ignoresMissing.Load() || version != "" && c.ignoresVersion.Load() {
		c.Store.Edit(func(v memmirror.Values) { v[name] = string(value) })
		return nil
	}
	return c.Link.Swap(ctx, name, version, value)
}

// A store that ignores conditions cannot prevent a second cell. With Join, it still gives its keys back.
func TestStoreThatIgnoresConditions(t *testing.T) {
	const cause = "ignores the conditions"
	inBubble(t, "first start", func(t *testing.T) {
		store := &careless{Link: newLink()}
		store.ignoresMissing.Store(true)
		store.ignoresVersion.Store(true)
		a, b := startReplicas(t, 1, using(store)), startReplicas(t, 1, using(store))
		a.wantWait(cause)
		b.wantWait(cause)
	})
	for _, name := range []string{"missing", "version"} {
		inBubble(t, "with keys/"+name, func(t *testing.T) {
			store := &careless{Link: newLink()}
			g := startReplicas(t, 1, using(store))
			g.set("1")
			g.Stop(0)
			store.ignoresMissing.Store(name == "missing")
			store.ignoresVersion.Store(name == "version")
			g.Restart(0)
			g.want("1", 25*time.Second)
			time.Sleep(10 * time.Second)
			g.wantRisk(cause)
			g.Stop(0)
			startWithoutJoin(t, store.Store, 1, using(store)).wantWait(cause)
		})
	}
}
