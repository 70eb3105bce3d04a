package join

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/risk"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// The pause between two checks of new connections, after a success and after a failure.
const (
	dialCheckInterval = 5 * time.Minute
	dialRetryInterval = 10 * time.Second
)

// watchNewConnections reports a running voter to which this voter keeps failing to connect. Open
// connections hide such a fault, whatever its cause, until the next Raft election.
func (r *Joiner) watchNewConnections() {
	var history risk.DialHistory
	for pause := dialCheckInterval; r.config.Life.Pause(r.config.Life.Life(), pause) == nil; {
		failed, err := r.dialVoters()
		if err != nil {
			continue // Only the Raft leader knows which voters run, so the last report stays.
		}
		history = history.Next(failed)
		r.setRisk(risk.Network, history.CheckNetwork())
		if pause = dialCheckInterval; len(failed) > 0 {
			pause = dialRetryInterval
		}
	}
}

// dialVoters dials the other voters that respond to the Raft leader, and returns the errors by node
// ID. It fails if the Raft leader does not respond. A nonvoter dials nobody.
func (r *Joiner) dialVoters() (map[string]error, error) {
	if !r.isVoter() {
		return nil, nil
	}
	ctx := r.config.Life.Life() // The call and the dials have their own timeouts.
	list, err := r.cell.AskOnce(ctx, &wire.MemberCall{Op: wire.MemberList})
	if err != nil {
		return nil, err
	}
	failed := make(map[string]error)
	for _, s := range list.Servers {
		if id := raft.ServerID(s.Server); s.Voter && id != r.serverID() && time.Duration(s.Silent) < r.net.Silence() {
			if err := r.net.CheckDial(ctx, id); err != nil {
				failed[transport.NodeID(id)] = err
			}
		}
	}
	return failed, ctx.Err()
}
