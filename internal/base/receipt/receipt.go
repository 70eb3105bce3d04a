// Package receipt lets a store's Swap tell the version that it has written, which saves its caller a read.
//
// The version travels in the context. An optional method would be promoted into each type that embeds a store, and would
// so bypass that type's own Swap. But such a type may also change values or versions, so the caller must test a receipt.
package receipt

import (
	"context"
	"sync/atomic"
)

type key struct{}

// Ask returns the context for one Swap, and a function that returns the version that it has told, or "".
func Ask(ctx context.Context) (_ context.Context, told func() string) {
	slot := new(atomic.Value) // An abandoned call can tell at any time.
	return context.WithValue(ctx, key{}, slot), func() string {
		version, _ := slot.Load().(string)
		return version
	}
}

// Tell says which version the write has if Swap returns nil.
func Tell(ctx context.Context, version string) {
	if slot, ok := ctx.Value(key{}).(*atomic.Value); ok {
		slot.Store(version)
	}
}
