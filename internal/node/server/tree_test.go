package server

import (
	"context"
	"errors"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
)

func (a *alone) BeginTreeRead(context.Context, wire.TreeQuery) error { return nil }

// AwaitTreeUpdate responds at once with as many deleted paths as the query's Sum says.
func (a *alone) AwaitTreeUpdate(_ context.Context, _ string, q wire.TreeQuery, _ <-chan struct{}) (state.SubtreeUpdate, error) {
	return state.SubtreeUpdate{OnlyChanges: true, Deleted: make([]string, q.Sum)}, nil
}

// callTree makes a call whose response is a part of a tree.
func (v *visitor) callTree(t *testing.T, k wire.Kind, call []byte) (wire.TreePart, error) {
	b, err := v.Call(t.Context(), k, call)
	if err != nil {
		return wire.TreePart{}, err
	}
	return wire.Decode[wire.TreePart](b)
}

// askForChanges returns the first part of the given number of changes.
func (v *visitor) askForChanges(t *testing.T, k wire.Kind, changes uint64) (wire.TreePart, error) {
	v.lists++
	call := wire.TreeCall{Number: v.lists, Bytes: 1 << 20, Query: wire.TreeQuery{Path: "/", Since: 1, Sum: changes}}
	return v.callTree(t, k, wire.Encode(nil, &call))
}

// Many changes of a tree need a share of the list quota, and a few changes do not.
func TestTreeChangesNeedQuotaIfMany(t *testing.T) {
	inCell(t, func(t *testing.T, a *alone, visit func() *visitor) {
		v := visit().attach(t)
		a.clients.listQuota.acquire("another", maxEntriesInLongLists, nil)
		if _, err := v.askForChanges(t, wire.KindTreeSince, 1); err != nil {
			t.Errorf("one change: %v", err)
		}
		if _, err := v.askForChanges(t, wire.KindTreeSince, longListEntries+1); !errors.Is(err, fault.ErrOverloaded) {
			t.Errorf("many changes: got %v, want ErrOverloaded", err)
		}
	})
}

// A tree continues in small parts while the turn is taken, and its last part frees the quota.
func TestTreePartShrinksWithoutTurn(t *testing.T) {
	inCell(t, func(t *testing.T, a *alone, visit func() *visitor) {
		v := visit().attach(t)
		_, err := v.askForChanges(t, wire.KindTreeSince, longListEntries+1)
		turn := a.NewTurn()
		if err := errors.Join(err, turn.Take(t.Context())); err != nil {
			t.Fatal(err)
		}
		for _, want := range []int{pace.SmallWork, longListEntries + 1 - 2*pace.SmallWork} {
			part, err := v.callTree(t, wire.KindTreeMore, wire.Encode(nil, &wire.MoreCall{Number: v.lists, Most: 1 << 20}))
			if err != nil || len(part.Deleted) != want {
				t.Errorf("got %d paths and %v, want %d", len(part.Deleted), err, want)
			}
			turn.Release()
		}
		if err := a.conn().acquireListQuota(t.Context(), "/", maxEntriesInLongLists); err != nil {
			t.Errorf("the quota is not free: %v", err)
		}
	})
}

// A member refuses a long poll that would use a slot for ordinary calls.
func TestTreeLongPollNeedsItsOwnKind(t *testing.T) {
	inCell(t, func(t *testing.T, _ *alone, visit func() *visitor) {
		if _, err := visit().attach(t).askForChanges(t, wire.KindTree, 1); !errors.Is(err, fault.ErrBadOptions) {
			t.Errorf("got %v, want ErrBadOptions", err)
		}
	})
}
