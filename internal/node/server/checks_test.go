package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A member refuses malformed, oversized and unauthorized client commands before they reach the log.
func TestMemberRefusesInvalidClientCommands(t *testing.T) {
	h := &callChecker{principal: "alice", cell: "test", limits: rule.Limits{ValueBytes: 10, PathBytes: 20, Depth: 3}.WithDefaults()}
	set := command.Command{Kind: command.KindSet, Session: 1, Seq: 1, AckedBelow: 1, Principal: "alice", Path: "/a"}
	with := func(change func(c *command.Command)) *command.Command {
		c := set
		change(&c)
		return &c
	}
	big := make([]byte, 11)
	for name, x := range map[string]struct {
		c    *command.Command
		want error
	}{
		"a write":                                {&set, nil},
		"a lock":                                 {with(func(c *command.Command) { c.Kind, c.Mode, c.Delay = command.KindLock, fence.Shared, 1000 }), nil},
		"a close":                                {&command.Command{Kind: command.KindCloseSession, Session: 1, Principal: "alice"}, nil},
		"a cancellation":                         {with(func(c *command.Command) { c.Kind, c.LockSeq = command.KindCancelLock, pace.WindowMax }), nil},
		"a cancellation of what was never asked": {with(func(c *command.Command) { c.Kind, c.LockSeq = command.KindCancelLock, pace.WindowMax+1 }), fault.ErrBadOptions},
		"a handle that was never opened":         {with(func(c *command.Command) { c.Kind, c.OpenSeq = command.KindCloseHandle, 1<<40 }), fault.ErrBadOptions},
		"a read in a Txn": {with(func(c *command.Command) {
			c.Kind, c.Then = command.KindTxn, []command.Op{{Kind: command.OpGet, Path: "/"}}
		}), nil},
		"a handle on the root": {with(func(c *command.Command) { c.Kind, c.Path = command.KindOpen, "/" }), nil},
		"the root's names":     {with(func(c *command.Command) { c.Kind, c.Path = command.KindSetACL, "/" }), nil},
		"a handle's close":     {with(func(c *command.Command) { c.Kind, c.OpenSeq = command.KindCloseHandle, 7 }), nil},
		"a handle and a lot of contents": {with(func(c *command.Command) {
			c.Kind, c.Create, c.Data = command.KindOpen, true, big
		}), fault.ErrTooLarge},
		"a handle elsewhere":     {with(func(c *command.Command) { c.Kind, c.Path = command.KindOpen, "/ls/test/a" }), fault.ErrBadPath},
		"the cell's key":         {&command.Command{Kind: command.KindCellKey, Key: [32]byte{1}}, fault.ErrPermission},
		"of another":             {with(func(c *command.Command) { c.Principal = "bob" }), fault.ErrPermission},
		"of nobody":              {with(func(c *command.Command) { c.Session = 0 }), fault.ErrPermission},
		"without a sequence":     {with(func(c *command.Command) { c.Seq = 0 }), fault.ErrPermission},
		"a close of no session":  {&command.Command{Kind: command.KindCloseSession, Principal: "alice"}, fault.ErrPermission},
		"a barrier":              {&command.Command{Kind: command.KindBarrier}, fault.ErrPermission},
		"an expiry":              {&command.Command{Kind: command.KindExpireSessions, Term: 1, Sessions: []uint64{1}}, fault.ErrPermission},
		"a delay's end":          {&command.Command{Kind: command.KindClearDelay, Term: 1, Path: "/a"}, fault.ErrPermission},
		"a slot":                 {&command.Command{Kind: command.KindAssignSlot, Node: "n"}, fault.ErrPermission},
		"an opening":             {&command.Command{Kind: command.KindOpenSession, Session: 9, Principal: "alice"}, fault.ErrPermission},
		"the leader's unlock":    {with(func(c *command.Command) { c.Kind, c.Seq, c.Term = command.KindUnlock, 0, 3 }), fault.ErrPermission},
		"an unlock of a term":    {with(func(c *command.Command) { c.Kind, c.Term = command.KindUnlock, 3 }), fault.ErrPermission},
		"the root":               {with(func(c *command.Command) { c.Path = "/" }), fault.ErrBadPath},
		"another form of a path": {with(func(c *command.Command) { c.Path = "/ls/test/a" }), fault.ErrBadPath},
		"a path without a slash": {with(func(c *command.Command) { c.Path = "a" }), fault.ErrBadPath},
		"no path":                {with(func(c *command.Command) { c.Path = "" }), fault.ErrBadPath},
		"a long path":            {with(func(c *command.Command) { c.Path = "/" + strings.Repeat("x", 20) }), fault.ErrBadPath},
		"the end of a long path": {with(func(c *command.Command) {
			c.Kind, c.Path = command.KindDelete, "/"+strings.Repeat("x", 20)
			c.Conds = []command.Cond{{Kind: command.CondExists, Path: c.Path}}
		}), nil},
		"the end of a long path in a Txn": {with(func(c *command.Command) {
			c.Kind, c.Then = command.KindTxn, []command.Op{{Kind: command.OpDelete, Path: "/a/b/c/d"}}
		}), nil},
		"the end of the root": {with(func(c *command.Command) { c.Kind, c.Path = command.KindDeleteTree, "/" }), fault.ErrBadPath},
		"a deep path":         {with(func(c *command.Command) { c.Path = "/a/b/c/d" }), fault.ErrBadPath},
		"large contents":      {with(func(c *command.Command) { c.Data = big }), fault.ErrTooLarge},
		"large old contents":  {with(func(c *command.Command) { c.Kind, c.HasOld, c.Old = command.KindCompareAndSwap, true, big }), fault.ErrTooLarge},
		"a large value":       {with(func(c *command.Command) { c.Conds = []command.Cond{{Kind: command.CondValue, Path: "/a", Value: big}} }), fault.ErrTooLarge},
		"a condition's path":  {with(func(c *command.Command) { c.Conds = []command.Cond{{Kind: command.CondAbsent, Path: "/a//"}} }), fault.ErrBadPath},
		"less than nothing":   {with(func(c *command.Command) { c.Kind, c.Number = command.KindAdd, -1 }), fault.ErrBadOptions},
		"a mode":              {with(func(c *command.Command) { c.Kind, c.Mode = command.KindLock, 7 }), fault.ErrBadOptions},
		"a delay":             {with(func(c *command.Command) { c.Kind, c.Mode, c.Delay = command.KindLock, fence.Shared, 60_001 }), fault.ErrBadOptions},
		"a holding":           {with(func(c *command.Command) { c.Kind, c.Mode, c.Hold = command.KindLock, fence.Shared, 1<<40 }), fault.ErrBadOptions},
		"a Txn that writes /": {with(func(c *command.Command) {
			c.Kind, c.Else = command.KindTxn, []command.Op{{Kind: command.OpSet, Path: "/"}}
		}), fault.ErrBadPath},
		"a Txn that adds less": {with(func(c *command.Command) {
			c.Kind, c.Then = command.KindTxn, []command.Op{{Kind: command.OpAdd, Path: "/a", Number: -1}}
		}), fault.ErrBadOptions},
		"a Txn of large contents": {with(func(c *command.Command) {
			c.Kind, c.Then = command.KindTxn, []command.Op{{Kind: command.OpSet, Path: "/a", Data: big}}
		}), fault.ErrTooLarge},
		"a Txn that is long": {with(func(c *command.Command) { c.Kind, c.If = command.KindTxn, make([]command.Cond, 257) }), fault.ErrBadOptions},
	} {
		for i := range x.c.If {
			x.c.If[i] = command.Cond{Kind: command.CondExists, Path: "/a"}
		}
		session, err := h.checkRawCommand(command.Append(nil, x.c))
		if !errors.Is(err, x.want) || x.want == nil && (err != nil || session != 1) {
			t.Errorf("%s: session %d, %v, want %v", name, session, err, x.want)
		}
	}
	for name, raw := range map[string][]byte{"nothing": nil, "a part": command.Append(nil, &set)[:5], "more": append(command.Append(nil, &set), 0)} {
		if _, err := h.checkRawCommand(raw); !errors.Is(err, fault.ErrBadOptions) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := h.checkRawCommand(make([]byte, command.Max+1)); !errors.Is(err, fault.ErrTooLarge) {
		t.Errorf("a command above the limit: %v", err)
	}
	if err := h.checkQuery(&wire.Query{Kind: wire.QueryEntry, Path: "a"}); !errors.Is(err, fault.ErrBadPath) {
		t.Errorf("a query by another form of a path: %v", err)
	}
}
