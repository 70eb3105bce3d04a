package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// watcher is a watch at the home of a dialled Client. All members have the same events under the same revisions, so
// when the home is lost it goes on at another from the revision after the last one that it was told whole.
type watcher struct {
	cell  *Cell
	key   watch.Key
	begun bool   // it has been registered once
	epoch uint64 // of the revisions that it has seen

	done   uint64        // everything up to here is in told, or was given
	given  uint64        // everything up to here was given
	told   []state.Event // not given yet
	led    bool          // another node leads, since what is in told
	leader string        // who, as far as this watch knows

	mu struct {
		sync.Mutex
		conn   *memberConn     // where it is registered; nil: nowhere
		asHome context.Context // of that member as home
		number uint64          // there
	}
}

// watchPause is before a watch that failed is begun again.
const watchPause = 20 * time.Millisecond

func (r *Cell) Register(ctx context.Context, key watch.Key, from uint64) (cell.Watcher, uint64, error) {
	w := &watcher{cell: r, key: key}
	now, err := w.join(ctx, from)
	if err != nil {
		return nil, 0, err
	}
	w.given = w.done
	return w, now, nil
}

// join registers the watch at the home, for revisions from the given one on; 0 means what is acknowledged after the call.
func (w *watcher) join(ctx context.Context, from uint64) (now uint64, err error) {
	r := w.cell
	call := wire.WatchCall{Path: w.key.Path, Recursive: w.key.Recursive, From: from}
	err = r.try(ctx, nil, r.opts.MaxRetries, func(m *memberConn, _ bool) verdict {
		if w.epoch != 0 && m.attached.Epoch != w.epoch {
			return verdict{done: true, err: fmt.Errorf("%w: revision %d is of another epoch; read the state and watch again", fault.ErrLagged, from)}
		}
		// A number of its own for each attempt: what became of the last one is not known.
		call.Number = r.numbers.Add(1)
		asHome := r.asHome(m)
		told, err := ask(ctx, m, wire.KindWatch, wire.AppendWatchCall(nil, &call), wire.CallTime, wire.ParseWatched)
		if err != nil {
			m.end(call.Number)
			return readVerdict(err).patientIf(w.begun) // somebody loops over it
		}
		now = told.Now
		w.begun, w.epoch, w.done = true, m.attached.Epoch, told.Done
		if told.Leader != "" {
			w.led = w.led || w.leader != "" && w.leader != told.Leader
			w.leader = told.Leader
		}
		w.mu.Lock()
		w.mu.conn, w.mu.asHome, w.mu.number = m, asHome, call.Number
		w.mu.Unlock()
		return verdict{done: true}
	})
	return now, err
}

func (w *watcher) Next(ctx context.Context) (cell.Sight, error) {
	for {
		if err := ctx.Err(); err != nil {
			return cell.Sight{}, err
		}
		if n := len(w.told); n > 0 {
			i := 1
			for i < n && w.told[i].Revision == w.told[0].Revision {
				i++
			}
			events := w.told[:i:i]
			w.told, w.given = w.told[i:], events[0].Revision
			return cell.Sight{Done: w.given, Events: events}, nil
		}
		w.given = max(w.given, w.done)
		if w.led {
			w.led = false
			return cell.Sight{Led: true, Done: w.given}, nil
		}
		if err := w.fetch(ctx); err != nil {
			return cell.Sight{}, err
		}
	}
}

// fetch waits for more.
func (w *watcher) fetch(ctx context.Context) error {
	r := w.cell
	w.mu.Lock()
	m, asHome, number := w.mu.conn, w.mu.asHome, w.mu.number
	w.mu.Unlock()
	if m == nil || asHome.Err() != nil {
		w.Close() // at a member that is home no longer
		_, err := w.join(ctx, w.done+1)
		return err
	}
	bounded, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(asHome, cancel)
	told, err := ask(bounded, m, wire.KindNext, wire.AppendNumber(nil, number), wire.WatchTime+wire.CallTime, wire.ParseWatched)
	stop()
	cancel()
	if err != nil {
		if errors.Is(answerIn(err), fault.ErrLagged) {
			return err
		}
		w.Close()
		select { // a member that answers with errors must not be asked in a circle
		case <-time.After(watchPause):
		case <-ctx.Done():
		case <-r.halt:
			return r.StopCause()
		}
		return nil
	}
	if !told.InContact {
		r.doubt()
	}
	if told.Led {
		w.led = true
	}
	if told.Leader != "" {
		w.leader = told.Leader
	}
	w.done = max(w.done, told.Done)
	for i := range told.Events {
		e := &told.Events[i]
		w.told = append(w.told, state.Told(state.EventKind(e.Kind), e.Path, e.Revision, &e.Entry))
	}
	return nil
}

// Rejoin goes on from the present.
func (w *watcher) Rejoin(ctx context.Context) error {
	w.Close()
	w.told, w.epoch = nil, 0
	now, err := w.join(ctx, 0)
	w.given = w.done
	(*w.cell.owner.Load()).Saw(now)
	return err
}

// Close ends the registration, if there is one.
func (w *watcher) Close() {
	w.mu.Lock()
	m, number := w.mu.conn, w.mu.number
	w.mu.conn = nil
	w.mu.Unlock()
	if m != nil {
		m.end(number)
	}
}
