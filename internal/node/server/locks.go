package server

import (
	"context"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

const maxLocks = 1000 // of one part

// locks answers how locks stand.
func (c *conn) locks(ctx context.Context, call wire.LocksCall) ([]byte, error) {
	if err := c.screen.form(call.Path, true); err != nil {
		return nil, err
	}
	if call.After != "" {
		if err := c.screen.form(call.After, true); err != nil {
			return nil, err
		}
	}
	call.Most = min(call.Most, maxLocks)
	if v, ok := c.node.Root().Session(call.Session); ok && v.Principal != c.screen.principal {
		call.Session = 0 // whose place in a queue that is, is not this client's to know
	}
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	a, err := c.node.LocksFor(ctx, c.screen.principal, &call)
	if err != nil {
		return nil, err
	}
	return wire.AppendLocksAnswer(nil, a), nil
}
