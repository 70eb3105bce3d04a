package engine

import (
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/monitor"
	"github.com/chubbygo/chubby/internal/node/rejoin"
)

// Close does the work of chubby.Node.Close.
func (e *Engine) Close() error {
	defer e.config.Lines.Flush(monitor.CloseTimeout)
	e.sessions.ExcuseCaller()
	if e.supervisor != nil {
		return e.supervisor.Close()
	}
	e.Current().beginClose()
	<-e.Life.Done() // a second caller must not cut the first one's good-bye short
	return nil
}

// beginClose ends the sessions, hands over and starts the shutdown, unless the shutdown has begun.
func (n *Incarnation) beginClose() {
	if n.Life.Closing() {
		if !n.config.Hooks.Abrupt.Load() {
			n.engine.sessions.StopWork() // before Leave, whose timeouts it would use up
			awaitWatches := n.Clients.ReportWatchProgress()
			if n.Member.Leave(n.endSessions) {
				n.leaveCell()
				n.Member.HandOver()
			}
			awaitWatches() // last, so that a slow client delays no handover
		}
		n.Life.Stop()
	}
}

// endSessions ends the node's sessions. Those whose end the cell has not confirmed are noted on the disk, for endLeftoverSessions.
func (n *Incarnation) endSessions() {
	n.engine.sessions.CloseAll()
	if ids := n.engine.sessions.LostIDs(); len(ids) > 0 || n.leftoverSessions {
		// The disk may hang, and the node's end waits for this no longer than for everything else.
		n.Life.TryGo(func() {
			if err := n.Store.NoteEnded(ids); err != nil {
				n.log.Debug("sessions left to their leases", "err", err)
			}
		})
	}
}

// endLeftoverSessions has the cell end the sessions that the last Close could not, because all members were closed at the same moment. The
// contexts of their locks ended before that, and no session's ID is ever used again, so this may come late, or more than once.
func (n *Incarnation) endLeftoverSessions() {
	for n.leftoverSessions && n.engine.sessions.CleanUpLost(n.Life.Life()) != nil {
		if n.Life.Pause(n.Life.Life(), time.Second) != nil {
			return
		}
	}
}

// leaveCell leaves the cell for good, if the node cannot come back as the member that it was.
func (n *Incarnation) leaveCell() {
	if !n.config.Diskless {
		return
	}
	n.Registrar.Leave()
	if err := n.Member.RemoveSelf(); err != nil {
		n.log.Info("the cell keeps this node as a member", "err", err)
	}
}

// shutdown ends everything, callers first and storage last. The proposer's goroutines are given the time to learn what
// became of their entries before raft is shut down, after which it forgets some of them. They always can: what cannot
// commit is answered when the leader steps down, which it does within its lease of losing its quorum.
func (n *Incarnation) shutdown() {
	n.Member.StopProposals()
	if n.RejoinCause() != nil {
		// Before the port closes, because other members take a new node at this address as proof
		// that the old one holds no locks.
		awaitWork := n.engine.sessions.AbandonAll(rejoin.ErrSessionAbandoned)
		defer awaitWork() // The next incarnation may begin a new cell, in which the locks are free.
	} else {
		n.engine.sessions.EndAll()
	}
	if !life.IsClosed(n.Registrar.Decided()) {
		n.Life.Cancel() // this node looks for its cell no longer
		<-n.Registrar.Decided()
	}
	// After a fault raft's main goroutine may have ended, and only its shutdown answers then.
	if n.Life.Err() == nil && !n.Life.AwaitRaft(2*n.config.ElectionTimeout+time.Second) {
		n.log.Warn("raft does not answer; shutting it down all the same")
	}
	n.Life.Cancel()
	n.Member.EndRaft(func() {
		if err := n.Transport.Close(); err != nil {
			n.log.Warn("closing the transport", "err", err)
		}
	})
	n.Life.Wait()
	if n.RejoinCause() != nil {
		n.keepState()
	}
	if err := n.Store.Close(); err != nil {
		n.log.Warn("closing the store", "err", err)
	}
	if !n.config.Diskless { // otherwise the supervisor flushes the log
		n.config.Lines.Flush(monitor.DoneTimeout) // a program may end as soon as Done is closed
	}
}
