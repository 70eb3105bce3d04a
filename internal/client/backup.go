package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/wire"
)

// Bytes of one part of a backup, or of a directory with contents. Like those of a long directory, parts are as long as the line
// carries in partTime.
const (
	firstBackup = 64 << 10
	leastBackup = 4 << 10
	mostBackup  = 1 << 20
)

// Backup writes a backup to w, as it comes from one member. Nothing is written before that has the state.
func (r *Cell) Backup(ctx context.Context, w io.Writer) error {
	var m *memberConn
	var call wire.BackupCall
	var part wire.BackupPart
	err := r.try(ctx, nil, r.opts.MaxRetries, func(home *memberConn, _ bool) verdict {
		m = r.newer(home)
		call = wire.BackupCall{Number: r.watches.Add(1), Most: firstBackup}
		var err error
		if part, err = m.backupPart(ctx, &call); err == nil {
			return verdict{done: true}
		}
		m.forgetWatch(call.Number)
		if errors.Is(answerIn(err), transport.ErrNoHandler) {
			return verdict{done: true, err: m.older()}
		}
		return faultVerdict(err, true)
	})
	for err == nil {
		var n int
		if n, err = w.Write(part.Data); err == nil && n < len(part.Data) {
			err = io.ErrShortWrite
		}
		if err == nil && !part.More {
			return nil
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			m.forgetWatch(call.Number) // watches, lists and backups have numbers of one kind
			return err
		}
		call.At += uint64(len(part.Data))
		began := time.Now()
		if part, err = m.backupPart(ctx, &call); err != nil {
			m.forgetWatch(call.Number)
			return fmt.Errorf("the backup was cut off after %d bytes, and is of no use; take another one: %w", call.At, err)
		}
		call.Most = fitting(call.Most, time.Since(began), leastBackup, mostBackup)
	}
	return err
}

func (m *memberConn) backupPart(ctx context.Context, call *wire.BackupCall) (wire.BackupPart, error) {
	b, err := m.call(ctx, wire.KindBackup, wire.AppendBackupCall(nil, call), wire.CallTime)
	if err != nil {
		return wire.BackupPart{}, err
	}
	p, err := wire.ParseBackupPart(b)
	if err != nil {
		m.stream.Fail(err)
	}
	return p, err
}
