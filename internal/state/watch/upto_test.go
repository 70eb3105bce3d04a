package watch

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
)

// TakeUpTo waits until its revision is published, and leaves later events for the next call.
func TestTakeUpToReturnsEventsOfOneState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		event := func(path string, revision uint64) state.Event {
			return state.Event{Kind: state.Created, Path: path, Revision: revision}
		}
		h := NewHub(1, HistoryBytes)
		h.Publish(2, []state.Event{event("/t/a", 2), event("/other", 2)})
		w, err := h.Register(Key{Path: "/t", Recursive: true}, 2, 3, 1)
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		check := func(revision uint64, wantLater bool, want ...state.Event) {
			t.Helper()
			span, err := w.TakeUpTo(t.Context(), revision, nil, nil)
			later := false
			select {
			case <-span.Changed:
				later = true
			default:
			}
			if err != nil || !slices.Equal(span.Events, want) || later != wantLater {
				t.Errorf("up to %d: got %v, %v, later events: %t; want %v, %t", revision, span.Events, err, later, want, wantLater)
			}
		}
		time.AfterFunc(time.Second, func() { h.Publish(4, []state.Event{event("/t/b", 3), event("/t/c", 4)}) })
		check(3, true, event("/t/a", 2), event("/t/b", 3))
		check(4, false, event("/t/c", 4))

		time.AfterFunc(time.Second, func() { h.SnapshotInstalled(9) })
		if _, err := w.TakeUpTo(t.Context(), 9, nil, nil); !errors.Is(err, fault.ErrLagged) {
			t.Errorf("after a snapshot: got %v, want ErrLagged", err)
		}
	})
}
