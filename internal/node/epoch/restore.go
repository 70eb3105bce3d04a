package epoch

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/storage/backup"
)

// Write writes a state as a backup, until ctx ends. The state is immutable, so its cell goes on meanwhile, and pays with the
// memory for what it changes in the time.
func Write(ctx context.Context, w io.Writer, root *state.State) error {
	k := backup.NewWriter(contextWriter{ctx, w})
	if _, err := root.WriteTo(k); err != nil {
		return err
	}
	return k.Close()
}

// contextWriter writes until ctx ends.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (w contextWriter) Write(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	return w.w.Write(p)
}

// Member is the node that Restore makes.
type Member struct {
	ID, Cell    string
	Addr        string                // where others are told to find it
	Dir         string                // absent or empty; "" = Disk
	Disk        *hook.Disk            // empty
	InjectError func(op string) error // see storage.Config
}

// Restore makes the only member of a cell that has what the backup in r has. It reads all of that before it writes to the disk.
func Restore(r io.Reader, m Member) error {
	// First what costs nothing; whoever makes the directory looks again.
	if m.Dir != "" {
		if err := storage.WantEmpty(m.Dir, ""); err != nil {
			return err
		}
	}
	root, err := read(r)
	if err != nil {
		return err
	}
	if root.Cell() != m.Cell {
		return fmt.Errorf("%w: the backup is of cell %q, not %q; set Options.Cell to it", fault.ErrWrongCell, root.Cell(), m.Cell)
	}
	if err := level.Speaks(root, level.Release); err != nil {
		return err
	}
	next, err := begin(root, 0, m.Addr)
	if err != nil {
		return fmt.Errorf("%w: backup: %w", fault.ErrCorrupt, err)
	}
	build := func(c storage.Config) error {
		c.ID, c.Cell, c.InjectError = m.ID, m.Cell, m.InjectError
		s, err := storage.Open(c)
		if err != nil {
			return err
		}
		return errors.Join(s.BeginEpoch(next), s.Close())
	}
	if m.Dir != "" {
		return storage.Build(m.Dir, func(dir string) error { return build(storage.Config{Dir: dir}) })
	}
	disk := new(hook.Disk)
	if err := build(storage.Config{Disk: disk}); err != nil {
		return err
	}
	if err := m.Disk.Become(disk); err != nil {
		return fmt.Errorf("%w: %w", fault.ErrExists, err)
	}
	return nil
}

// read reads a backup to its end. What it returns is what was backed up.
func read(r io.Reader) (*state.State, error) {
	root, err := state.Read(backup.NewReader(r))
	switch {
	case errors.Is(err, backup.ErrFormat), errors.Is(err, state.ErrVersion):
		return nil, fmt.Errorf("%w; use the release that wrote it, or a newer one", err)
	case errors.Is(err, backup.ErrCorrupt), errors.Is(err, state.ErrCorrupt):
		return nil, fmt.Errorf("%w: %w; use another backup", fault.ErrCorrupt, err)
	}
	return root, err
}
