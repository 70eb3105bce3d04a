package storage

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Copy copies the files of a closed node to a directory that does not exist yet. Nobody can open the node meanwhile, and nothing in
// dir changes. What cannot be read of a damaged disk is zero in the copy.
//
// It returns ErrInUse while the node is open, and the errors of the file system. After an error there is no copy.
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
			continue // a node has none: what is there is somebody else's, or was left by a Restore
		}
		if err := errors.Join(copyFile(filepath.Join(dir, f.Name()), filepath.Join(to, f.Name())), syncPath(filepath.Join(to, f.Name()))); err != nil {
			return err
		}
	}
	return errors.Join(syncDir(to), syncDir(filepath.Dir(to)))
}

// lockFile takes bolt's lock on a file as a reader does. A file that bolt cannot read has no lock, and no node opens it.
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

// copyFile copies a file that may be missing, or unreadable in places: whoever opens the copy finds that out.
func copyFile(from, to string) error {
	f, size, err := openSized(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	c, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(c, io.NewSectionReader(readablePages{f}, 0, size))
	return errors.Join(err, c.Close())
}
