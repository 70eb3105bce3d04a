package storage

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Copy copies the files of a closed node to a directory that does not exist yet. Nobody can open
// the node meanwhile, and nothing in dir changes. Unreadable parts of a file are zeros in the copy.
//
// It returns ErrInUse while the node is open, and the errors of the file system. After an error
// there is no copy.
func Copy(dir, to string) (err error) {
	release, err := lockFile(filepath.Join(dir, LogFileName))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, release()) }()
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(to))
		}
	}()
	for _, f := range files {
		if !f.Type().IsRegular() {
			continue // not a file of the node; perhaps left by a Restore
		}
		target := filepath.Join(to, f.Name())
		if err := errors.Join(copyFile(filepath.Join(dir, f.Name()), target), syncFile(target)); err != nil {
			return err
		}
	}
	return errors.Join(syncDir(to), syncDir(filepath.Dir(to)))
}

// lockFile takes bolt's shared lock on a file. If bolt cannot read the file, it succeeds without a
// lock, since no node can open that file either.
func lockFile(path string) (release func() error, err error) {
	if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	db, err := openBoltReader(path, readAhead{})
	switch {
	case errors.Is(err, fault.ErrInUse), isShortage(err):
		return nil, err
	case err != nil:
		return func() error { return nil }, nil
	}
	return db.Close, nil
}

// copyFile copies a file. It skips a missing file, and writes zeros for unreadable pages. Opening
// the copy then reports the damage.
func copyFile(from, to string) error {
	f, size, err := openWithSize(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // the file was only read
	c, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(c, io.NewSectionReader(lenientReader{f}, 0, size))
	return errors.Join(err, c.Close())
}
