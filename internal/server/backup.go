package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/chubbygo/chubby/internal/epoch"
	"github.com/chubbygo/chubby/internal/fault"
	"github.com/chubbygo/chubby/internal/wire"
)

// A backup travels to a client in parts, as a long directory does: the client asks for the next one when it has the last, and for as
// much as its line carries in a moment. It is written while it is read, so the member holds one part of it and the state, which
// does not change.

const (
	maxBackupPart = 1 << 20         // bytes
	maxBackups    = 2               // of one client that are under way
	backupTime    = 2 * time.Minute // for one after which nobody asks
)

// saved is a backup that is under way.
type saved struct {
	at     uint64 // bytes that the client has been given
	r      *io.PipeReader
	halt   func() bool // withdraws what ends it with the node
	forget *time.Timer
}

func (s *saved) end() {
	s.halt()
	_ = s.r.Close() // which ends its writer
}

// backup answers with the next part of one.
func (c *conn) backup(ctx context.Context, payload []byte) ([]byte, error) {
	call, err := wire.ParseBackupCall(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	if err := c.wantOperator("take backups"); err != nil {
		return nil, err
	}
	s := c.takeBackup(call.Number)
	if s == nil && call.At == 0 {
		s, err = c.beginBackup(ctx)
	}
	switch {
	case err != nil:
		return nil, err
	case s == nil:
		return nil, fmt.Errorf("%w: there is no more of backup %d; one after which nobody asked for %v is given up", fault.ErrNotFound, call.Number, backupTime)
	case s.at != call.At:
		s.end()
		return nil, fmt.Errorf("%w: %d bytes of the backup were sent, and %d have come", fault.ErrBadOptions, s.at, call.At)
	}
	data := make([]byte, min(call.Most, maxBackupPart))
	n, err := io.ReadFull(s.r, data)
	s.at += uint64(n)
	p := wire.BackupPart{More: err == nil, Data: data[:n]}
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		s.end()
		c.clients.BackedUp()
	case err != nil:
		s.end()
		return nil, err
	case !c.keepBackup(call.Number, s):
		s.end()
		return nil, fmt.Errorf("%w: %d backups of one client", fault.ErrOverloaded, maxBackups)
	}
	return wire.AppendBackupPart(make([]byte, 0, n+16), &p), nil
}

// beginBackup has the state of this moment written.
func (c *conn) beginBackup(ctx context.Context) (*saved, error) {
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	root, err := c.node.Read(ctx)
	if err != nil {
		return nil, err
	}
	r, w := io.Pipe()
	life := c.node.Life()
	if !c.node.Spawn(func() { _ = w.CloseWithError(epoch.Write(life, w, root)) }) {
		return nil, c.node.StopCause()
	}
	// The node's end waits for the writer, and clients are there until then.
	return &saved{r: r, halt: context.AfterFunc(life, func() { _ = r.CloseWithError(fault.ErrClosed) })}, nil
}

// keepBackup reports whether there is a place for the rest of a backup.
func (c *conn) keepBackup(number uint64, s *saved) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, taken := c.mu.backups[number]; taken || c.mu.left || len(c.mu.backups) >= maxBackups {
		return false
	}
	if c.mu.backups == nil {
		c.mu.backups = make(map[uint64]*saved)
	}
	c.mu.backups[number] = s
	s.forget = time.AfterFunc(backupTime, func() { c.forgetBackup(number) })
	return true
}

// takeBackup gives the rest of a backup to the caller, or nil.
func (c *conn) takeBackup(number uint64) *saved {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.backups[number]
	if s != nil {
		s.forget.Stop()
		delete(c.mu.backups, number)
	}
	return s
}

func (c *conn) forgetBackup(number uint64) {
	if s := c.takeBackup(number); s != nil {
		s.end()
	}
}
