package server

import (
	"fmt"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// screen is what a member judges the calls of a dialled client by. A client is a program of its own, perhaps one of
// another release or one that lies, so everything that a Client of this release sees to is looked at again.
type screen struct {
	principal string // who the client proved to be
	cell      string
	limits    rule.Limits
}

// admits tells why a command must not come from this client, or whose session it is of. Only commands of a session may
// come, under the client's own name: those that the cell leader decides, and those that members make themselves, have
// other ways.
func (h *screen) admits(raw []byte) (session uint64, err error) {
	if len(raw) > command.Max {
		return 0, fmt.Errorf("%w: a command of %d bytes, at most %d", fault.ErrTooLarge, len(raw), command.Max)
	}
	var c command.Command
	if err := command.Decode(raw, &c); err != nil {
		return 0, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	if c.Principal != h.principal {
		return 0, fmt.Errorf("%w: this client is %q and may not speak for %q", fault.ErrPermission, h.principal, c.Principal)
	}
	if c.Session == 0 || c.Seq == 0 && c.Kind != command.KindCloseSession {
		return 0, fmt.Errorf("%w: command %d without session or sequence", fault.ErrPermission, c.Kind)
	}
	return c.Session, h.admitsCommand(&c)
}

func (h *screen) admitsCommand(c *command.Command) error {
	if c.Kind.Sender() != command.BySession {
		return fmt.Errorf("%w: %q is no command for clients", fault.ErrPermission, c.Kind)
	}
	switch c.Kind {
	case command.KindCloseSession:
		return nil
	case command.KindTxn:
		return h.admitsTxn(c)
	case command.KindLock:
		if err := h.admitsLock(c); err != nil {
			return err
		}
	case command.KindAdd, command.KindSub:
		if c.Number < 0 {
			return fmt.Errorf("%w: delta %d", fault.ErrBadOptions, c.Number)
		}
	case command.KindUnlock:
		if c.Term != 0 {
			return fmt.Errorf("%w: an unlock of term %d", fault.ErrPermission, c.Term)
		}
	case command.KindCancelLock, command.KindCloseHandle:
		// The cell remembers for each number that it was given up.
		if seq := max(c.LockSeq, c.OpenSeq); seq >= c.AckedBelow+pace.WindowMax {
			return fmt.Errorf("%w: call %d of a session whose oldest is %d", fault.ErrBadOptions, seq, c.AckedBelow)
		}
	}
	// What gives something back is judged by its form. The lock may have been taken through another member, or through this
	// one when Limits were larger. If it could not be given back here, it would stay shut for as long as the client lives.
	if c.Kind.GivesBack() {
		return h.form(c.Path, false)
	}
	judge := h.path
	if c.Kind == command.KindDelete || c.Kind == command.KindDeleteTree { // which is how to get rid of what Limits do not allow any more
		judge = h.form
	}
	// The root can be opened, and its ACL names can be changed.
	if err := judge(c.Path, c.Kind == command.KindOpen || c.Kind == command.KindSetACL); err != nil {
		return err
	}
	if err := h.contents(c.Data, c.Old); err != nil {
		return err
	}
	return h.conds(c.Conds)
}

func (h *screen) admitsLock(c *command.Command) error {
	if c.Mode != fence.Exclusive && c.Mode != fence.Shared {
		return fmt.Errorf("%w: lock mode %d", fault.ErrBadOptions, c.Mode)
	}
	if c.Delay > uint64(rule.LockDelayMax.Milliseconds()) || c.Hold > uint64(rule.MaxHoldMax.Milliseconds()) {
		return fmt.Errorf("%w: lock-delay of %d ms, longest holding %d ms", fault.ErrBadOptions, c.Delay, c.Hold)
	}
	return nil
}

func (h *screen) admitsTxn(c *command.Command) error {
	if n := len(c.If) + len(c.Then) + len(c.Else); n > rule.TxnMax {
		return fmt.Errorf("%w: a Txn of %d conditions and operations", fault.ErrBadOptions, n)
	}
	if err := h.conds(c.If); err != nil {
		return err
	}
	for _, ops := range [][]command.Op{c.Then, c.Else} {
		for i := range ops {
			op, judge := &ops[i], h.path
			if op.Kind == command.OpGet || op.Kind == command.OpDelete {
				judge = h.form
			}
			if err := judge(op.Path, op.Kind == command.OpGet); err != nil {
				return err
			}
			if err := h.contents(op.Data); err != nil {
				return err
			}
			if op.Kind == command.OpAdd && op.Number < 0 {
				return fmt.Errorf("%w: delta %d", fault.ErrBadOptions, op.Number)
			}
		}
	}
	return nil
}

func (h *screen) conds(conds []command.Cond) error {
	if len(conds) > rule.TxnMax {
		return fmt.Errorf("%w: %d conditions", fault.ErrBadOptions, len(conds))
	}
	for i := range conds {
		c := &conds[i]
		if c.Kind == command.CondHolds {
			continue // its path is compared and no more
		}
		if err := h.form(c.Path, true); err != nil { // which makes nothing
			return err
		}
		if err := h.contents(c.Value); err != nil {
			return err
		}
	}
	return nil
}

func (h *screen) contents(list ...[]byte) error {
	for _, data := range list {
		if len(data) > h.limits.ValueBytes {
			return rule.TooLarge("contents", len(data), h.limits.ValueBytes)
		}
	}
	return nil
}

// path judges a path under which something may be written.
func (h *screen) path(path string, root bool) error { return h.judge(path, root, h.limits) }

// form judges a path by which nothing new can come to be: it wants the one form that the state knows.
func (h *screen) form(path string, root bool) error {
	return h.judge(path, root, rule.Limits{PathBytes: rule.PathMax, Depth: rule.PathMax})
}

func (h *screen) judge(path string, root bool, limits rule.Limits) error {
	p, err := rule.CleanPath(path, h.cell, limits)
	switch {
	case err != nil:
		return err
	case p != path:
		return rule.BadPath(path, fmt.Sprintf("%q is its form in the cell", p))
	case p == "/" && !root:
		return rule.BadPath(path, "the root can be listed and read, not written or locked")
	}
	return nil
}

// query checks a query of the client, and puts the client's name into it.
func (h *screen) query(q *wire.Query) error {
	q.Principal = h.principal
	if q.Kind == wire.QueryHolds {
		return nil
	}
	return h.form(q.Path, true)
}
