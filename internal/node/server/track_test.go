package server

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// withoutLocks is a Member that does not support queries about the state of locks.
type withoutLocks struct{ *member.Node }

func (withoutLocks) LocksFor(context.Context, string, *wire.LocksCall) (*wire.LocksAnswer, error) {
	return nil, errors.ErrUnsupported
}

// A client that is authenticated as one user cannot receive notifications about another user's
// session.
func TestClientsSubscribeOnlyToTheirOwnSessions(t *testing.T) {
	// This also holds if the client subscribed to a session ID before that session was created.
	log := slog.New(slog.DiscardHandler)
	m := withoutLocks{member.New(member.Config{Life: life.New(log, func() {}), Logger: log})}
	machine := state.NewMachine(state.New("test", 1))
	m.Begin(machine.State())
	g := New(Config{Member: m, Cell: "test"})
	join := func(principal string) *clientConn {
		c := &clientConn{clients: g, node: m, checker: callChecker{principal: principal, cell: "test"}, trackedSessions: make(map[uint64]bool)}
		g.mu.conns[c] = struct{}{}
		return c
	}
	index := uint64(0)
	apply := func(c command.Command) {
		t.Helper()
		index++
		if r, err := machine.Apply(index, 1, command.Append(nil, &c)); err != nil || r.Code != command.OK {
			t.Fatal(r.Code, err)
		}
	}
	open := func(id uint64, principal string) {
		t.Helper()
		apply(command.Command{Kind: command.KindOpenSession, Session: id, Principal: principal, Node: "n", Slot: 1, Lease: 12_000})
	}
	publish := func() []state.Event {
		root, events := machine.Publish()
		m.Begin(root)
		return events
	}
	told := func(c *clientConn, id uint64) bool {
		_, ok := c.trackedSessions[id]
		return ok
	}
	alice, bob := join("alice"), join("bob")
	for _, c := range []*clientConn{alice, bob} {
		if err := c.trackSessions(5, 6, 7); err != nil {
			t.Fatalf("%s, before anybody knows: %v", c.checker.principal, err)
		}
	}
	open(5, "alice")
	open(6, "bob")
	g.EventsApplied(publish())
	if !told(alice, 5) || told(alice, 6) || told(bob, 5) || !told(bob, 6) {
		t.Errorf("alice is told of %v, bob of %v, want 5 is alice's and 6 bob's", alice.trackedSessions, bob.trackedSessions)
	}
	if err := bob.trackSessions(5); !errors.Is(err, fault.ErrPermission) {
		t.Errorf("bob, once it is known: %v", err)
	}

	open(7, "alice")
	publish() // drop the events, as if the session had arrived in a snapshot
	alice.trackedSessions, bob.trackedSessions = map[uint64]bool{}, map[uint64]bool{7: true}
	g.SnapshotInstalled()
	if told(bob, 7) {
		t.Error("bob is told of alice's session, which came in a snapshot")
	}
}

// A member that refuses a client's call tells the client whether the failure is permanent or the
// call can be retried.
func TestOnlyPermanentRefusalsBecomeErrors(t *testing.T) {
	for _, x := range []struct {
		err  error
		want wire.Outcome // 0 if appendOutcome must return an error
	}{
		{nil, wire.Applied}, {fault.ErrUncertain, wire.Unknown}, {errors.Join(fault.ErrUncertain, fault.ErrOverloaded), wire.Unknown},
		{fault.ErrOverloaded, wire.Overloaded}, {fault.ErrNoSpace, wire.NoSpace}, {fault.ErrNoLeader, wire.Refused}, {fault.ErrConflict, 0},
	} {
		b, err := appendOutcome(new(command.Result), x.err)
		got := wire.Outcome(0)
		if err == nil {
			got, _, _, err = wire.ParseOutcome(b)
		}
		if got != x.want || x.want != 0 && err != nil || x.want == 0 && !errors.Is(err, x.err) {
			t.Errorf("%v: outcome %d, %v, want %d", x.err, got, err, x.want)
		}
	}
}
