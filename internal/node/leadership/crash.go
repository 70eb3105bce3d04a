package leadership

import (
	"context"
	"slices"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// EndCrashed ends the sessions of a process that is proved to have ended, as lost sessions. It
// returns nil when all of them have ended. It skips sessions of other principals.
//
// Unlike an expiry, this needs no deadline and no mark against KeepAlives: the process counts no
// lease any more. See argument.go in internal/transport/lifeline.
func (t *Term) EndCrashed(ctx context.Context, crash wire.Crash) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()

	// A session that this node has not applied yet must not count as ended.
	index, err := t.ReadIndex(ctx)
	if err != nil {
		return err
	}
	if _, err := t.node.AwaitIndex(ctx, index); err != nil {
		return err
	}
	ids := slices.Clone(crash.Sessions)
	for {
		root := t.node.Root()
		ids = slices.DeleteFunc(ids, func(id uint64) bool {
			v, live := root.Session(id)
			return !live || v.Principal != crash.Principal
		})
		if len(ids) == 0 {
			return nil
		}
		part := ids[:min(len(ids), maxExpiriesPerTick)]
		part = part[:root.Together(part)]
		end := &command.Command{
			Kind:     command.KindExpireSessions,
			Term:     t.number,
			Sessions: append(slices.Clone(part), command.CrashMark),
		}
		if !t.Stands() || !t.node.Log.Decide(ctx, end) {
			return transport.ErrNotLeader
		}
	}
}
