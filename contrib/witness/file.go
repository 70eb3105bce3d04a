package witness

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/chubbygo/chubby/contrib/witness/internal/values"
)

// fileRegister is a register for trials with all nodes on one machine. It is a bolt database,
// because bolt locks and syncs its file on every system.
//
// File locks may not work on a network file system. So the file records the machine that created
// it, and other machines refuse it.
type fileRegister struct{ path, host string }

var (
	bucketName = []byte("witness")
	hostKey    = []byte("host")
	versionKey = []byte("version")
	valueKey   = []byte("value")
)

func openFile(path string) (Register, error) {
	host, err := os.Hostname()
	return asRegister(&fileRegister{path, host}, err)
}

// create makes the file, without a value, unless it exists.
func (f *fileRegister) create() error {
	return f.update(context.Background(), func(*bbolt.Bucket) error { return nil })
}

func (f *fileRegister) String() string { return "file://" + f.path }

// withDatabase opens the database exclusively, calls work, and closes the database. It waits while
// the file is open elsewhere.
func (f *fileRegister) withDatabase(ctx context.Context, work func(*bbolt.DB) error) error {
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		// Poll here, because bolt retries its file lock only every 50 ms.
		db, err := bbolt.Open(f.path, 0o600, &bbolt.Options{Timeout: 1})
		if err == nil {
			return errors.Join(work(db), db.Close())
		}
		if !errors.Is(err, bolterrors.ErrTimeout) {
			return fmt.Errorf("%v: %w", f, err)
		}
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// checkHost fails if the file was created on another machine.
func (f *fileRegister) checkHost(b *bbolt.Bucket) error {
	if host := b.Get(hostKey); host != nil && string(host) != f.host {
		return fmt.Errorf("%v was made on the machine %q; "+
			"a file is only for trials on one machine, so use s3 or kubernetes", f, host)
	}
	return nil
}

// update calls work in a transaction that writes. It creates the file if that is missing.
func (f *fileRegister) update(ctx context.Context, work func(*bbolt.Bucket) error) error {
	return f.withDatabase(ctx, func(db *bbolt.DB) error {
		return db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists(bucketName)
			if err != nil {
				return err
			}
			if err := f.checkHost(b); err != nil {
				return err
			}
			return errors.Join(b.Put(hostKey, []byte(f.host)), work(b))
		})
	})
}

// Load returns the value. It creates no file, because a cell also reads pieces that it never writes.
func (f *fileRegister) Load(ctx context.Context) (value []byte, version string, err error) {
	if _, err := os.Stat(f.path); errors.Is(err, fs.ErrNotExist) {
		return nil, "", ctx.Err()
	}
	err = f.withDatabase(ctx, func(db *bbolt.DB) error {
		return db.View(func(tx *bbolt.Tx) error {
			b := tx.Bucket(bucketName)
			if b == nil {
				return nil
			}
			value, version = append(value, b.Get(valueKey)...), string(b.Get(versionKey))
			return f.checkHost(b)
		})
	})
	return value, version, err
}

// Swap replaces the value if it still has this version. Versions are random, so that none returns
// after the file was deleted.
func (f *fileRegister) Swap(ctx context.Context, version string, value []byte) error {
	if err := values.CheckSize(value); err != nil {
		return fmt.Errorf("write %v: %w", f, err)
	}
	return f.update(ctx, func(b *bbolt.Bucket) error {
		if string(b.Get(versionKey)) != version {
			return fmt.Errorf("%v: somebody else has written", f)
		}
		return errors.Join(b.Put(versionKey, []byte(rand.Text())), b.Put(valueKey, value))
	})
}
