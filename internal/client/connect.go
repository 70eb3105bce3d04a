package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/transport"
)

// An attempt to connect can hang for longer than a lease. Its packets may be lost, or a frozen
// member's machine may accept the connection. Another attempt could succeed, because the outage may
// be over, and a DNS name or load balancer may lead to another member.
//
// A short timeout is no solution: the attempt may only be slow, as in a tunnel or in a member's
// handshake queue, and would then never succeed. So the client hedges. It lets the first attempt
// run, starts more attempts beside it, and takes the first connection. The attempts share a
// transport.HandshakeRace, so they usually cost the members only one handshake.

// These times suit defaultLease, and shrink in proportion to a shorter lease.
const (
	// reconnectHedgeDelay is the first delay between attempts after a connection has closed. It is
	// long because thousands of clients may be waiting for their handshakes.
	reconnectHedgeDelay = 1500 * time.Millisecond
	// replaceHedgeDelay is the first delay between attempts beside a connection that does not work.
	// It is short because finding that out has used up half of the lease.
	replaceHedgeDelay = 500 * time.Millisecond
	// maxHedgeDelay is the delay to which both grow. A member that has begun a handshake gets as long
	// to finish it before the next attempt.
	maxHedgeDelay = 3 * time.Second
)

// maxAttempts bounds the concurrent attempts at one address. At the bound, a new attempt replaces
// the second oldest, so the oldest keeps its place in the handshake queue.
const maxAttempts = 8

// connectAttempt is one call of connectOnce. conn and err are set when it has finished.
type connectAttempt struct {
	cancel context.CancelFunc // ends the attempt, and its connection
	conn   *memberConn
	err    error
}

// connect returns the first connection that an attempt opens to the address. It fails when the
// oldest attempt fails, or when ctx ends. The connection outlives ctx.
func (l *memberLink) connect(ctx context.Context, race *transport.HandshakeRace, firstDelay time.Duration) (*memberConn, error) {
	var running []*connectAttempt // the oldest first
	defer func() {
		for _, a := range running {
			a.cancel()
		}
	}()
	finished := make(chan *connectAttempt)
	schedule := hedgeSchedule{firstDelay: pace.Jitter(firstDelay), firstAt: time.Now()}
	for due := true; ; {
		if due {
			if len(running) == maxAttempts {
				running[1].cancel()
				running = slices.Delete(running, 1, 2)
			}
			a := l.startAttempt(race, finished)
			if a == nil {
				return nil, fault.ErrClosed
			}
			running, schedule.latestAt = append(running, a), time.Now()
		}
		answeredAt := race.AnsweredAt()
		hedge, changed := l.cell.startHedgeTimer(schedule, answeredAt)
		due = false
		select {
		case <-hedge:
			due = race.AnsweredAt().Equal(answeredAt)
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case a := <-finished:
			i := slices.Index(running, a)
			if i < 0 { // The attempt was replaced just as it finished.
				a.conn.close(errReplaced)
				continue
			}
			running = slices.Delete(running, i, i+1)
			if a.err == nil {
				context.AfterFunc(a.conn.stream.Life(), a.cancel)
				return a.conn, nil
			}
			a.cancel()
			if len(running) == 0 || i == 0 && !errors.Is(a.err, transport.ErrLostRace) {
				return nil, a.err
			}
		}
	}
}

// startAttempt starts an attempt, which sends itself to finished unless it is cancelled. It returns
// nil if the Backend is closed. The transport waits for the goroutine, so that connect need not
// wait for a Network that ignores its context.
func (l *memberLink) startAttempt(race *transport.HandshakeRace, finished chan<- *connectAttempt) *connectAttempt {
	ctx, cancel := context.WithCancel(l.ctx)
	a := &connectAttempt{cancel: cancel}
	if !l.cell.TryGo(func() {
		a.conn, a.err = l.connectOnce(ctx, race)
		select {
		case finished <- a:
		case <-ctx.Done():
			a.conn.close(errReplaced)
		}
	}) {
		cancel()
		return nil
	}
	return a
}

// startHedgeTimer returns a channel that fires when the next attempt is due, or nil if the client
// works through another address. The result is valid until changed is closed.
func (r *Backend) startHedgeTimer(s hedgeSchedule, answeredAt time.Time) (hedge <-chan time.Time, changed <-chan struct{}) {
	lease := r.shortestLease()
	r.mu.Lock()
	defer r.mu.Unlock()
	if addrs := len(r.mu.links); addrs == 1 || !r.hasWorkingHome() {
		hedge = time.After(time.Until(s.next(lease, addrs, answeredAt)))
	}
	return hedge, r.mu.changed.Next()
}

// hedgeSchedule decides when one call of connect starts its attempts.
type hedgeSchedule struct {
	firstDelay        time.Duration
	firstAt, latestAt time.Time // when the first and the latest attempt began
}

// next returns when the next attempt is due. answeredAt is when a member last began a handshake.
func (s hedgeSchedule) next(lease time.Duration, addrs int, answeredAt time.Time) time.Time {
	longest := scaleToLease(maxHedgeDelay, lease)
	from, delay := s.latestAt, min(max(scaleToLease(s.firstDelay, lease), s.latestAt.Sub(s.firstAt)/4), longest)
	if !answeredAt.Before(from) {
		from, delay = answeredAt, longest
	}
	// The other addresses are dialled too, so each address needs fewer attempts.
	return from.Add(min(delay*time.Duration(addrs), lease/2))
}
