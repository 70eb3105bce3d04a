package rejoin

import (
	"context"
	"sync/atomic"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// Register begins a watch that reports ErrLagged when its incarnation is replaced. Watcher.Rejoin
// then moves the watch to the next incarnation.
func (s *Supervisor[I]) Register(ctx context.Context, key watch.Key, from uint64) (cell.Watcher, uint64, error) {
	w := &watcher[I]{supervisor: s, key: key}
	now, err := w.register(ctx, from)
	if err != nil {
		return nil, 0, err
	}
	return w, now, nil
}

type watcher[I Incarnation] struct {
	supervisor *Supervisor[I]
	key        watch.Key
	in         I
	inner      atomic.Pointer[cell.Watcher] // registered with in; atomic, because any goroutine may call Close
}

func (w *watcher[I]) register(ctx context.Context, from uint64) (now uint64, err error) {
	return call(ctx, w.supervisor, nil, func(in I) (uint64, error) {
		inner, now, err := in.Register(ctx, w.key, from)
		if err == nil {
			w.in = in
			w.inner.Store(&inner)
		}
		return now, err
	})
}

func (w *watcher[I]) Next(ctx context.Context) (cell.WatchResult, error) {
	seen, err := (*w.inner.Load()).Next(ctx)
	return seen, w.supervisor.translateError(w.in, err, fault.ErrLagged)
}

func (w *watcher[I]) Rejoin(ctx context.Context) error {
	// Look at the incarnation afterwards, because it may be replaced during the call.
	if err := (*w.inner.Load()).Rejoin(ctx); !isReplaced(w.in) {
		return err
	}
	w.Close()
	_, err := w.register(ctx, 0)
	return err
}

func (w *watcher[I]) Close() { (*w.inner.Load()).Close() }
