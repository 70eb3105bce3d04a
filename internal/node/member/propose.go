package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/level"
)

// The way of a write through this file:
//
//	Node.Propose     the caller's goroutine: one attempt after the other until the state machine has answered
//	  proposer.enqueue   into the queue of this node, bounded (queue.go)
//	    proposer.run       one of a few goroutines that take what has gathered (batch.go), and bring it into the log
//	      proposer.apply     on the cell leader: what its term admits becomes one raft entry (offer.go)
//	        Node.Applied       has what came of them, and gives the results to proposer.deliver
//	      proposer.forward   elsewhere: one frame to the cell leader, which enqueues them at its own proposer (forward.go)
//
// What is final: only a result from the state machine. Every attempt carries the same bytes, hence the same (session,
// sequence), so a second copy of a command that was executed gets the first copy's answer.

// Propose brings one encoded command into the log and returns the state machine's answer. Its errors follow the rule
// of three outcomes: without ErrUncertain in the chain, the command has not been and will not be executed.
//
// lost, if not nil, is closed when the session that sends the command is gone.
func (n *Node) Propose(ctx context.Context, raw []byte, urgent bool, lost <-chan struct{}) (result command.Result, err error) {
	if err := rule.Ended(ctx); err != nil {
		return command.Result{}, err
	}
	if len(raw) > command.Max {
		return command.Result{}, fmt.Errorf("%w: a command of %d bytes, at most %d", fault.ErrTooLarge, len(raw), command.Max)
	}
	if err := n.checkLevel(ctx, raw); err != nil {
		return command.Result{}, err
	}
	offered := 0 // attempts that may have reached the log
	fail := func(err error) (command.Result, error) {
		n.opts.Listener.Failed(err)
		if offered > 0 {
			err = fmt.Errorf("%w: %w", fault.ErrUncertain, err)
		}
		return command.Result{}, err
	}
	alone := false
	tries := attempts{pause: pace.Retries(), began: time.Now()}
	for {
		p := n.proposer.proposal(raw, urgent, alone)
		changed, err := n.proposer.enqueue(p)
		if err != nil {
			if !errors.Is(err, fault.ErrOverloaded) || offered == 0 {
				return fail(err)
			}
		} else {
			inTime := lost
		waiting:
			select {
			case <-p.wake:
			case <-ctx.Done():
				if n.proposer.withdraw(p) {
					return fail(n.ExplainSince(tries.began, ctx.Err()))
				}
				offered++
				return fail(n.ExplainSince(tries.began, ctx.Err()))
			case <-inTime:
				if n.proposer.withdraw(p) {
					return fail(n.LostCause())
				}
				inTime = nil // this attempt's outcome can still make certain what became of the command
				goto waiting
			case <-n.Halted():
				if !n.proposer.withdraw(p) {
					offered++
				}
				return fail(n.StopCause())
			}
			var status wire.Outcome
			status, alone, result = p.status, p.alone, p.result
			n.proposer.free(p)
			switch status {
			case wire.Applied:
				if result.Code == command.SessionExpired && offered > 0 {
					// An earlier copy may have been executed while the session lived.
					return fail(fault.ErrSessionExpired)
				}
				return result, nil
			case wire.Unknown:
				offered++
			case wire.Overloaded:
				if offered == 0 {
					return fail(fault.ErrOverloaded)
				}
			case wire.NoSpace:
				if offered == 0 {
					return fail(fault.ErrNoSpace)
				}
			}
		}
		if err := n.again(ctx, &tries, changed, lost); err != nil {
			return fail(err)
		}
	}
}

// attempts are those of one call.
type attempts struct {
	pause pace.Pause
	began time.Time
}

// again waits before another attempt, because the leader is changing, or busy: a moment, unless news of it comes first. An error
// says why there is to be no other attempt.
func (n *Node) again(ctx context.Context, tries *attempts, changed, lost <-chan struct{}) error {
	if ctx.Err() != nil { // whatever else there is: the caller is to hear what the call was waiting for
		return n.ExplainSince(tries.began, ctx.Err())
	}
	select {
	case <-changed:
		return nil
	case <-time.After(tries.pause.Next()):
		return nil
	case <-ctx.Done():
		return n.ExplainSince(tries.began, ctx.Err())
	case <-lost:
		return n.LostCause()
	case <-n.Halted():
		return n.StopCause()
	}
}

// ProposeCounted is Propose for calls that are not counted in Calls yet: commands of dialled clients, and of this node itself.
func (n *Node) ProposeCounted(ctx context.Context, raw []byte, urgent bool) (command.Result, error) {
	if urgent {
		return n.Propose(ctx, raw, urgent, nil)
	}
	if err := n.proposer.calls.Begin(); err != nil {
		return command.Result{}, err
	}
	defer n.proposer.calls.End()
	r, err := n.Propose(ctx, raw, urgent, nil)
	if err == nil {
		n.proposer.calls.Serve()
	}
	return r, err
}

// ExplainSince is Explain for a call that started at began. It adds nothing if a majority has answered since then, and lately.
func (n *Node) ExplainSince(began time.Time, err error) error {
	waited, heartbeat := time.Since(began), n.opts.HeartbeatTimeout
	age, unknown := n.Age()
	if unknown != nil {
		return n.Explain(err)
	}
	if age < min(waited, 2*heartbeat) { // there was a majority meanwhile
		return err
	}
	// What a call needs: to the leader, to a majority, and back, each as long as the last question to the leader was on its way.
	needs := max(3*time.Duration(n.freshness.took.Load()), heartbeat/4)
	if r := n.proposer.route(); waited < needs && age < 3*heartbeat+needs && (r.term != nil || r.server != "") {
		return err
	}
	return n.Explain(err)
}

// Explain adds to a context's error what the call was waiting for, and who is missing.
func (n *Node) Explain(err error) error {
	lacks := fault.ErrNoLeader
	if r := n.proposer.route(); r.term != nil || r.server != "" {
		lacks = fault.ErrNoQuorum
	}
	if why := n.why(); why != "" {
		return fmt.Errorf("%w: %w: %s", lacks, err, why)
	}
	return fmt.Errorf("%w: %w", lacks, err)
}

// why says what this node is known to lack. It is text alone: what a peer answered to another question says nothing about this call.
func (n *Node) why() string {
	if n.opts.Missing != nil {
		if err := n.opts.Missing(); err != nil {
			return err.Error()
		}
	}
	return ""
}

// checkLevel refuses commands that not every member knows.
func (n *Node) checkLevel(ctx context.Context, raw []byte) error {
	has := uint32(1) // as long as nothing is known
	if root := n.root.Load(); root != nil {
		has = root.Level()
	}
	if need := command.NeedsOf(raw, has); need > has {
		root, err := n.Read(ctx) // for this node may not have caught up since it started
		if err != nil {
			return err
		}
		if need > root.Level() {
			return level.Early(need)
		}
	}
	return nil
}
