package join

import (
	"context"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/node/risk"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/transport"
)

// meetRiskInterval is the time between two checks of a cell without Join.
const meetRiskInterval = 10 * time.Second

// watchMeetRisks collects the facts for the risks of a cell without Join. Only the Raft leader reports them.
func (r *Joiner) watchMeetRisks() {
	var history risk.AddressHistory
	for r.config.Life.Pause(r.config.Life.Life(), meetRiskInterval) == nil {
		var seen risk.Addresses
		var takeover risk.Risk
		if applicant := r.config.Head.TakeUnreachable(); r.cell.Leads() {
			seen = risk.Addresses{Own: r.checkOwnAddr(), Applicant: applicant}
			takeover = r.checkTakeover()
		}
		history = history.Next(seen)
		r.setRisk(risk.Advertise, history.CheckAdvertise())
		r.setRisk(risk.SessionLease, takeover)
	}
}

// checkOwnAddr returns why the only member does not reach itself. A second member has shown that the address works.
func (r *Joiner) checkOwnAddr() error {
	members := r.cell.Configuration().Servers
	if len(members) != 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.config.Life.Life(), r.config.addrTimeout())
	defer cancel()
	_, a := r.askAddr(ctx, string(members[0].Address), nil)
	if a.Err == nil && a.Server != r.serverID() {
		return fmt.Errorf("%s responds at %s", transport.NodeID(a.Server), members[0].Address)
	}
	return a.Err
}

// checkTakeover finds the sessions that prolong the wait after a crash.
func (r *Joiner) checkTakeover() risk.Risk {
	const usualLease = state.UsualLeaseMillis * time.Millisecond
	root := r.cell.Root()
	var lease, delay risk.Promise
	for s := range root.Sessions() {
		if d := time.Duration(s.Lease) * time.Millisecond; d > max(lease.Lasts, usualLease) {
			lease = risk.Promise{Lasts: d, Session: s.ID, Name: s.Name}
		}
	}
	if s, millis := root.LongestLockDelay(); millis > 0 {
		delay = risk.Promise{Lasts: time.Duration(millis) * time.Millisecond, Session: s.ID, Name: s.Name}
	}
	wait := r.config.Keeper.TakeoverTime(len(r.VoterAddrs()), max(lease.Lasts, usualLease)+delay.Lasts)
	return risk.CheckTakeover(wait, lease, delay)
}
