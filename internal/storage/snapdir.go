package storage

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	bolterrors "go.etcd.io/bbolt/errors"
)

// olderSuffix ends the name of a file that was snap.db until a newer snapshot replaced it.
const olderSuffix = ".older"

// writtenOnceSuffix ends the ID of a snapshot whose file was written once and never changed.
// Earlier releases change snap.db in place.
const writtenOnceSuffix = "-once"

// errDirReplaced stops a node whose directory was removed or replaced while it ran.
var errDirReplaced = errors.New("the directory was removed or replaced while the node ran")

// errRenameNotSynced fails a store that could not sync the rename of a new snap.db, and so does not
// know which file would survive a power failure.
var errRenameNotSynced = errors.New("the new file's directory entry may not survive a crash")

// snapDir keeps snapshots in a directory, one bolt file for each. The newest is snap.db. A complete
// file is never changed, and is open only while one value is read from it, because Windows neither
// replaces nor deletes an open file.
//
// A file holds several snapshots if an earlier release wrote it, or if an epoch began in it. It is
// deleted with the last of them.
type snapDir struct {
	dir       string      // absolute, since the program may change its working directory
	lockedLog os.FileInfo // identifies the log.db that this store has locked
	found     []snapRecord

	// turn is a lock for the maps, for reading a file, and for renaming snap.db: it holds a token
	// while it is free. It is a channel and not a mutex because its holder waits for the disk.
	turn    chan struct{}
	names   map[string]string      // file name of each complete snapshot, by id
	writers map[string]*snapWriter // writer of each incomplete snapshot, by id; nil after close
}

// openSnapDir checks the snapshot files of a directory and reads their descriptions.
func openSnapDir(dir string, log *boltLogFile) (d *snapDir, err error) {
	d = &snapDir{turn: make(chan struct{}, 1), names: map[string]string{}, writers: map[string]*snapWriter{}}
	d.turn <- struct{}{}
	d.dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	d.lockedLog, err = log.handle.file.Stat()
	if err != nil {
		return nil, err
	}
	if err := d.scanFile(snapFileName); errors.Is(err, fs.ErrNotExist) {
		return nil, damagedf(snapFileName, "the file is missing beside %s", LogFileName)
	} else if err != nil {
		return nil, err
	}
	older, err := listOlderSnapFiles(dir)
	for _, name := range older {
		// A file that is damaged, or only duplicates another, is listed as an incomplete snapshot,
		// so that the store removes it.
		before := len(d.found)
		scanErr := d.scanFile(name)
		if isShortage(scanErr) {
			return nil, scanErr
		}
		if scanErr != nil || len(d.found) == before {
			d.found, d.names[name] = append(d.found, snapRecord{id: name, older: true}), name
		}
	}
	return d, err
}

// listOlderSnapFiles returns the names of the files in dir that once were snap.db.
func listOlderSnapFiles(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		// The pattern matches the names that newSnapFileName makes.
		if ours, _ := filepath.Match(snapFileName+".????????????"+olderSuffix, e.Name()); ours {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// scanFile checks a snapshot file, and adds its snapshots to d.found unless they were found before.
func (d *snapDir) scanFile(name string) error {
	var ids []string
	if err := checkBolt(d.path(name), func(bucket, key []byte) error {
		if key != nil && len(key) != 8 && !bytes.Equal(key, snapMetaKey) {
			return damagedf(snapFileName, "there is a key %q in a snapshot", key)
		}
		if key == nil && d.names[string(bucket)] == "" {
			ids = append(ids, string(bucket))
		}
		return nil
	}); err != nil {
		return err
	}
	for _, id := range ids {
		meta, err := readBoltValue(d.path(name), []byte(id), snapMetaKey)
		if err != nil {
			return err
		}
		d.found, d.names[id] = append(d.found, snapRecord{id, meta, name != snapFileName}), name
	}
	return nil
}

func (d *snapDir) path(name string) string { return filepath.Join(d.dir, name) }

// newSnapFileName returns a new random name for a snapshot file, with the given suffix.
func newSnapFileName(suffix string) string { return snapFileName + "." + rand.Text()[:12] + suffix }

// withTurn runs f while it holds d.turn, after checking that the directory still belongs to this
// store. Files are opened by path, and another node's directory may be at that path by now.
func (d *snapDir) withTurn(f func() error) error {
	<-d.turn
	defer func() { d.turn <- struct{}{} }()
	if d.writers == nil {
		return bolterrors.ErrDatabaseNotOpen
	}
	now, err := os.Stat(d.path(LogFileName))
	if errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(now, d.lockedLog) {
		return fmt.Errorf("%s: %w", d.dir, errDirReplaced)
	}
	if err != nil {
		return err
	}
	return f()
}

func (d *snapDir) listSnapshots() ([]snapRecord, error) { return d.found, nil }

func (d *snapDir) readChunk(id string, number uint64) ([]byte, error) {
	return d.readValue(id, logKey(number))
}

// readValue returns the value under key in a complete snapshot, or nil if there is none.
func (d *snapDir) readValue(id string, key []byte) (value []byte, err error) {
	err = d.withTurn(func() (err error) {
		if name := d.names[id]; name != "" {
			value, err = readBoltValue(d.path(name), []byte(id), key)
		}
		return err
	})
	return value, err
}

// writerFor returns the writer of an incomplete snapshot. The first call creates the snapshot's
// temporary file.
func (d *snapDir) writerFor(id string) (w *snapWriter, err error) {
	err = d.withTurn(func() (err error) {
		w = d.writers[id]
		if w != nil {
			return nil
		}
		w, err = newSnapWriter(d.path(newSnapFileName(tempSuffix)))
		if err == nil {
			d.writers[id] = w
		}
		return err
	})
	return w, err
}

func (d *snapDir) appendChunks(id string, from uint64, chunks [][]byte) error {
	w, err := d.writerFor(id)
	if err != nil {
		return err
	}
	return w.writeChunks(id, from, chunks, nil)
}

func (d *snapDir) includeSnapshot(id, other string) error {
	w, err := d.writerFor(id)
	if err != nil {
		return err
	}
	meta, err := d.readValue(other, snapMetaKey)
	if err != nil {
		return err
	}
	return w.copySnapshot(other, meta, func(number uint64) ([]byte, error) { return d.readChunk(other, number) })
}

// retainNewest gives snap.db a second name, under which its snapshots are read from now on.
func (d *snapDir) retainNewest() error {
	used := false
	if err := d.withTurn(func() error { used = d.isFileInUse(snapFileName); return nil }); err != nil || !used {
		return err
	}
	second := newSnapFileName(olderSuffix)
	if err := errors.Join(linkOrCopy(d.path(snapFileName), d.path(second)), syncDir(d.dir)); err != nil {
		_ = os.Remove(d.path(second)) // if this fails, the next open removes it
		return err
	}
	return d.withTurn(func() error {
		for id, name := range d.names {
			if name == snapFileName {
				d.names[id] = second
			}
		}
		return nil
	})
}

// isFileInUse reports whether the named file holds a snapshot that was not removed. The caller
// holds d.turn.
func (d *snapDir) isFileInUse(name string) bool {
	return slices.Contains(slices.Collect(maps.Values(d.names)), name)
}

func (d *snapDir) complete(id string, meta []byte) error {
	w, err := d.writerFor(id)
	if err != nil {
		return err
	}
	if err := errors.Join(w.writeChunks(id, 0, nil, meta), w.close()); err != nil {
		return err
	}
	// Open the directory before the rename. A lack of file descriptors then fails only this
	// snapshot, and not the store.
	dir, err := openForSync(d.dir)
	if err != nil {
		return err
	}
	defer dir.close()
	if err := d.withTurn(func() error {
		err := os.Rename(w.path, d.path(snapFileName))
		if err == nil {
			delete(d.writers, id)
			d.names[id] = snapFileName
		}
		return err
	}); err != nil {
		return err
	}
	if err := dir.sync(); err != nil {
		return fmt.Errorf("%s: %w: %w", d.path(snapFileName), errRenameNotSynced, err)
	}
	return nil
}

// remove forgets a snapshot and deletes its file. The file stays if another snapshot needs it, or
// if it is snap.db, which is only ever replaced.
func (d *snapDir) remove(id string) error {
	var w *snapWriter
	var name string
	err := d.withTurn(func() error {
		w, name = d.writers[id], d.names[id]
		delete(d.writers, id)
		delete(d.names, id)
		if name == snapFileName || d.isFileInUse(name) {
			name = ""
		}
		return nil
	})
	// Delete the file without holding d.turn, so that readers do not wait: deleting a large file is
	// slow.
	if w != nil {
		return w.discard()
	}
	if name != "" {
		return os.Remove(d.path(name))
	}
	return err
}

// close closes the files of incomplete snapshots. The next open removes them.
func (d *snapDir) close() (err error) {
	<-d.turn
	defer func() { d.turn <- struct{}{} }()
	for _, w := range d.writers {
		err = errors.Join(err, w.close())
	}
	d.writers = nil
	return err
}
