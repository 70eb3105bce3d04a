package witness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// fileRegister is a register for trials with both nodes on one machine. It is a bolt database,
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

func openFile(ctx context.Context, path string) (Register, error) {
	host, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	f := &fileRegister{path, host}
	err = f.withDatabase(ctx, func(db *bbolt.DB) error {
		return db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists(bucketName)
			if err != nil || b.Get(hostKey) != nil {
				return err
			}
			return b.Put(hostKey, []byte(host))
		})
	})
	if err != nil {
		return nil, err
	}
	_, _, err = f.Load(ctx)
	return f, err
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

// openBucket returns the register's bucket. It fails if the file was created on another machine.
func (f *fileRegister) openBucket(tx *bbolt.Tx) (*bbolt.Bucket, error) {
	b := tx.Bucket(bucketName)
	if b == nil {
		return nil, fmt.Errorf("%v is no register; name another file, or restart the node if the file was deleted", f)
	}
	if host := string(b.Get(hostKey)); host != f.host {
		return nil, fmt.Errorf("%v was made on the machine %q; "+
			"a file is only for trials on one machine, so use s3 or kubernetes", f, host)
	}
	return b, nil
}

// Load returns the value. Its version is a number that grows with each write.
func (f *fileRegister) Load(ctx context.Context) (value []byte, version string, err error) {
	err = f.withDatabase(ctx, func(db *bbolt.DB) error {
		return db.View(func(tx *bbolt.Tx) error {
			b, err := f.openBucket(tx)
			if err == nil {
				value, version = append(value, b.Get(valueKey)...), string(b.Get(versionKey))
			}
			return err
		})
	})
	return value, version, err
}

// Swap replaces the value if it still has this version.
func (f *fileRegister) Swap(ctx context.Context, version string, value []byte) error {
	return f.withDatabase(ctx, func(db *bbolt.DB) error {
		return db.Update(func(tx *bbolt.Tx) error {
			b, err := f.openBucket(tx)
			if err != nil {
				return err
			}
			if string(b.Get(versionKey)) != version {
				return fmt.Errorf("%v: somebody else has written", f)
			}
			n, err := b.NextSequence()
			if err != nil {
				return err
			}
			return errors.Join(b.Put(versionKey, strconv.AppendUint(nil, n, 10)), b.Put(valueKey, value))
		})
	})
}
