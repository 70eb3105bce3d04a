// Package stored packs and unpacks the data directories in testdata/golden. Its tests open what a
// release of feature level 5 has stored; celltest has the tests of the first release's data.
package stored

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
)

// Unpack decompresses the files that Pack has written into the folder from, into the folder to.
func Unpack(t *testing.T, from, to string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(from, "*.gz"))
	if err != nil || len(files) == 0 {
		t.Fatalf("%s has %q, %v", from, files, err)
	}
	for _, file := range files {
		packed, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		z, err := gzip.NewReader(bytes.NewReader(packed))
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(z)
		if err != nil {
			t.Fatal(err)
		}
		writeSparse(t, filepath.Join(to, strings.TrimSuffix(filepath.Base(file), ".gz")), b)
	}
}

// writeSparse writes b as a sparse file, because bolt's files grow in steps of 16 MiB.
func writeSparse(t *testing.T, path string, b []byte) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	err = f.Truncate(int64(len(b)))
	zeros := make([]byte, 4096)
	for at := 0; at < len(b) && err == nil; at += len(zeros) {
		if page := b[at:min(at+len(zeros), len(b))]; !bytes.Equal(page, zeros[:len(page)]) {
			_, err = f.WriteAt(page, int64(at))
		}
	}
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}

// Repage rewrites a bolt file with the given page size.
func Repage(t *testing.T, path string, size int) {
	t.Helper()
	from, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	to, err := bbolt.Open(path+".new", 0o600, &bbolt.Options{PageSize: size, NoFreelistSync: true, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	err = bbolt.Compact(to, from, 0)
	// Commit twice to overwrite both meta pages, so that neither refers to a list of free pages.
	for range 2 {
		err = errors.Join(err, to.Update(func(*bbolt.Tx) error { return nil }))
	}
	if err := errors.Join(err, from.Close(), to.Close(), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

// CountEntries counts the log entries in a log.db.
func CountEntries(t *testing.T, path string) (n int) {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	err = db.View(func(tx *bbolt.Tx) error {
		n = tx.Bucket([]byte("logs")).Stats().KeyN
		return nil
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	return n
}

// Pack compresses the file from into the new file to.
func Pack(t *testing.T, from, to string) {
	t.Helper()
	b, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	var packed bytes.Buffer
	z, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // cannot fail, because the level is valid
	_, err = z.Write(b)
	if err := errors.Join(err, z.Close()); err != nil {
		t.Fatal(err)
	}
	WriteOnce(t, to, packed.Bytes())
}

// WriteOnce fails the test if the file exists, because golden files never change.
func WriteOnce(t *testing.T, path string, b []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(b)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}
