package server

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/epoch"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

const maxBackupPart = 1 << 20 // bytes

// backup answers with the first or the next part of a backup.
func (c *conn) backup(ctx context.Context, call wire.BackupCall) ([]byte, error) {
	if err := c.wantOperator("take backups"); err != nil {
		return nil, err
	}
	if call.At == 0 {
		return c.cursors.begin(ctx, backupCursors, call.Number, &backupSource{conn: c, most: call.Most})
	}
	return c.cursors.next(ctx, backupCursors, partCall{number: call.Number, most: call.Most, at: call.At})
}

// backupSource writes a backup while the client reads it. So the member keeps only one part, and the state, which does not change.
type backupSource struct {
	conn *conn
	most uint32 // bytes of the first part
	at   uint64 // bytes that the client has been given
	r    *io.PipeReader
	stop func() bool // withdraws the function that closes r when the node stops
}

func (s *backupSource) first(ctx context.Context) (part []byte, more bool, err error) {
	node := s.conn.node
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	root, err := node.Read(ctx)
	if err != nil {
		return nil, false, err
	}
	// The command checks a backup before it keeps it, so a form that it cannot read is no backup.
	root, err = root.AtLevel(s.conn.level)
	if err != nil {
		return nil, false, fmt.Errorf("%w: this client has an older release, and could not read the backup: %w; upgrade the client",
			fault.ErrConflict, err)
	}
	r, w := io.Pipe()
	if !node.TryGo(func() { _ = w.CloseWithError(epoch.Write(node.Life(), w, root)) }) {
		return nil, false, node.StopCause()
	}
	// A node that stops waits for the writer, and closes the streams of its clients only afterwards.
	s.r, s.stop = r, context.AfterFunc(node.Life(), func() { _ = r.CloseWithError(fault.ErrClosed) })
	return s.next(ctx, partCall{most: s.most})
}

func (s *backupSource) next(_ context.Context, call partCall) (part []byte, more bool, err error) {
	if s.at != call.at {
		return nil, false, fmt.Errorf("%w: %d bytes of the backup were sent, and %d have come", fault.ErrBadOptions, s.at, call.at)
	}
	data := make([]byte, min(call.most, maxBackupPart))
	n, err := io.ReadFull(s.r, data)
	s.at += uint64(n)
	switch more = err == nil; {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		s.conn.clients.BackedUp()
	case err != nil:
		return nil, false, err
	}
	return wire.AppendBackupPart(make([]byte, 0, n+16), &wire.BackupPart{More: more, Data: data[:n]}), more, nil
}

func (s *backupSource) close() {
	if s.r != nil {
		s.stop()
		_ = s.r.Close() // which ends the writer
	}
}
