package lifeline

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	writeTimeout   = 30 * time.Second // after which a member that takes no names counts as gone
	goodbyeTimeout = time.Second
)

// line is the holder's end of one lifeline. Holder.mu guards the fields below wake.
type line struct {
	member Member
	cancel context.CancelCauseFunc
	wake   chan struct{} // cap 1: there are changes

	armed   bool                 // the member has said so, and the sessions of that time are written
	changes map[uint64]operation // not written yet; nil while the line is being armed
	written chan struct{}        // closed when the changes are written, or never will be
}

// hold arms a lifeline, and keeps its names up to date until it breaks or ctx ends. It returns why
// it has ended.
func (h *Holder) hold(ctx context.Context, l *line) error {
	c, err := h.c.Dial(ctx, l.member)
	if err != nil {
		return err
	}
	var reader sync.WaitGroup
	defer reader.Wait()
	armed := false
	defer func() { hangUp(c, armed) }()

	// Only hangUp may close the connection, so a deadline interrupts whatever waits for it.
	interrupted := make(chan struct{})
	context.AfterFunc(ctx, func() {
		defer close(interrupted)
		_ = c.Stream.SetDeadline(time.Unix(1, 0))
	})
	defer func() {
		l.cancel(nil)
		<-interrupted
	}()

	if err := armAsHolder(c, h.c.Diskless); err != nil {
		return err
	}
	armed = true
	reader.Go(func() {
		_, err := c.Stream.Read(make([]byte, 1)) // the member sends nothing more
		l.cancel(fmt.Errorf("the lifeline broke: %v", err))
	})
	h.beginChanges(l)
	for {
		if err := h.writeChanges(ctx, c, l); err != nil {
			return err
		}
		h.noteArmed(l)
		select {
		case <-l.wake:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// writeChanges tells the member which sessions have begun and ended since the last call.
func (h *Holder) writeChanges(ctx context.Context, c Conn, l *line) error {
	changes, written := h.takeChanges(l)
	defer close(written)
	var b []byte
	for _, op := range []operation{opForget, opName} { // in this order the member never has too many
		for session, change := range changes {
			if change == op {
				b = appendMessage(b, op, session)
			}
		}
	}
	if len(b) == 0 {
		return nil
	}
	// ctx comes second: this deadline may have replaced the one that interrupts.
	if err := errors.Join(c.Stream.SetWriteDeadline(time.Now().Add(writeTimeout)), ctx.Err()); err != nil {
		return err
	}
	_, err := c.Stream.Write(b)
	return err
}

// hangUp ends a lifeline so that the member has no proof; see argument.go.
func hangUp(c Conn, armed bool) {
	err := c.Stream.SetWriteDeadline(time.Now().Add(goodbyeTimeout))
	if err == nil {
		_, err = c.Stream.Write(appendMessage(nil, opGoodbye, 0))
	}
	// Without the key, nothing more reaches a member that has armed the lifeline, and the reset does
	// reach a proxy in between.
	if err != nil || !armed {
		c.Socket.Unsign()
	}
	c.Socket.Reset()
}
