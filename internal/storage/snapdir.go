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

// olderSuffix ends the name of a file that was snap.db before a newer snapshot came.
const olderSuffix = ".older"

// onceSuffix ends the ID of a snapshot whose file was written once. Earlier releases changed snap.db in place.
const onceSuffix = "-once"

// errReplaced ends a node whose files are not its own any more.
var errReplaced = errors.New("the directory was removed or replaced while the node ran")

// errNameLost ends a store that does not know which file will be snap.db after a power failure.
var errNameLost = errors.New("the new file may lose its name")

// snapDir keeps snapshots in a directory, one bolt file for each. The newest is snap.db. A complete file is never changed, and
// is open only while one value is read from it, because Windows neither replaces nor deletes an open file.
//
// A file holds several snapshots if an earlier release wrote it, or if an epoch began in it. It is deleted with the last of them.
type snapDir struct {
	dir   string      // absolute, since the program may change its working directory
	owner os.FileInfo // of the log.db that this store has locked
	found []snapRecord

	// turn holds one value while nobody uses the maps, reads a file or changes the name of snap.db. It is a channel and not a
	// mutex because its holder works on the disk.
	turn    chan struct{}
	names   map[string]string      // by snapshot id: the file of a complete snapshot
	writers map[string]*snapWriter // by snapshot id: the file of an incomplete one; nil = closed
}

// openSnapDir checks the snapshot files of a directory and reads their descriptions.
func openSnapDir(dir string, log *boltLogFile) (d *snapDir, err error) {
	d = &snapDir{turn: make(chan struct{}, 1), names: map[string]string{}, writers: map[string]*snapWriter{}}
	d.turn <- struct{}{}
	if d.dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	if d.owner, err = log.handle.file.Stat(); err != nil {
		return nil, err
	}
	if err := d.scan(snapFileName); errors.Is(err, fs.ErrNotExist) {
		return nil, damagedf(snapFileName, "the file is missing beside %s", LogFileName)
	} else if err != nil {
		return nil, err
	}
	older, err := olderFiles(dir)
	for _, name := range older {
		// A file that is damaged, or only repeats another one, is listed as an incomplete snapshot, so that the store removes it.
		before := len(d.found)
		scanErr := d.scan(name)
		if isShortage(scanErr) {
			return nil, scanErr
		}
		if scanErr != nil || len(d.found) == before {
			d.found, d.names[name] = append(d.found, snapRecord{id: name, older: true}), name
		}
	}
	return d, err
}

// olderFiles gives the names of the files in dir that were snap.db.
func olderFiles(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if ours, _ := filepath.Match(snapFileName+".????????????"+olderSuffix, e.Name()); ours { // see newName
			names = append(names, e.Name())
		}
	}
	return names, err
}

// scan checks a file, and adds the snapshots in it that were not found yet.
func (d *snapDir) scan(name string) error {
	var ids []string
	if err := checkBolt(d.path(name), func(bucket, key []byte) error {
		if key != nil && len(key) != 8 && !bytes.Equal(key, boltMeta) {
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
		meta, err := readBolt(d.path(name), []byte(id), boltMeta)
		if err != nil {
			return err
		}
		d.found, d.names[id] = append(d.found, snapRecord{id, meta, name != snapFileName}), name
	}
	return nil
}

func (d *snapDir) path(name string) string { return filepath.Join(d.dir, name) }

// newName gives a name that no file has.
func newName(suffix string) string { return snapFileName + "." + rand.Text()[:12] + suffix }

// inTurn runs f if the directory is still this store's. Files are opened by their paths, and another node may be there by now.
func (d *snapDir) inTurn(f func() error) error {
	<-d.turn
	defer func() { d.turn <- struct{}{} }()
	if d.writers == nil {
		return bolterrors.ErrDatabaseNotOpen
	}
	if now, err := os.Stat(d.path(LogFileName)); errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(now, d.owner) {
		return fmt.Errorf("%s: %w", d.dir, errReplaced)
	} else if err != nil {
		return err
	}
	return f()
}

func (d *snapDir) list() ([]snapRecord, error) { return d.found, nil }

func (d *snapDir) chunk(id string, number uint64) ([]byte, error) { return d.get(id, logKey(number)) }

// get gives a value of a complete snapshot, nil if there is none.
func (d *snapDir) get(id string, key []byte) (value []byte, err error) {
	err = d.inTurn(func() (err error) {
		if name := d.names[id]; name != "" {
			value, err = readBolt(d.path(name), []byte(id), key)
		}
		return err
	})
	return value, err
}

// writer gives the temporary file of an incomplete snapshot, and makes it if there is none.
func (d *snapDir) writer(id string) (w *snapWriter, err error) {
	err = d.inTurn(func() (err error) {
		if w = d.writers[id]; w != nil {
			return nil
		}
		if w, err = newSnapWriter(d.path(newName(tempSuffix))); err == nil {
			d.writers[id] = w
		}
		return err
	})
	return w, err
}

func (d *snapDir) append(id string, from uint64, chunks [][]byte) error {
	w, err := d.writer(id)
	if err != nil {
		return err
	}
	return w.write(id, from, chunks, nil)
}

func (d *snapDir) include(id, other string) error {
	w, err := d.writer(id)
	if err != nil {
		return err
	}
	meta, err := d.get(other, boltMeta)
	if err != nil {
		return err
	}
	return w.copy(other, meta, func(number uint64) ([]byte, error) { return d.chunk(other, number) })
}

// retain gives snap.db a second name, under which its snapshots are read from now on.
func (d *snapDir) retain() error {
	used := false
	if err := d.inTurn(func() error { used = d.uses(snapFileName); return nil }); err != nil || !used {
		return err
	}
	second := newName(olderSuffix)
	if err := errors.Join(keepFile(d.path(snapFileName), d.path(second)), syncDir(d.dir)); err != nil {
		_ = os.Remove(d.path(second)) // or the next open does
		return err
	}
	return d.inTurn(func() error {
		for id, name := range d.names {
			if name == snapFileName {
				d.names[id] = second
			}
		}
		return nil
	})
}

// uses reports whether a file holds a snapshot that was not removed. The caller has the turn.
func (d *snapDir) uses(name string) bool {
	return slices.Contains(slices.Collect(maps.Values(d.names)), name)
}

func (d *snapDir) complete(id string, meta []byte) error {
	w, err := d.writer(id)
	if err != nil {
		return err
	}
	if err := errors.Join(w.write(id, 0, nil, meta), w.close()); err != nil {
		return err
	}
	// The directory is opened first. A lack of descriptors then costs this snapshot and nothing else.
	dir, err := openForSync(d.dir)
	if err != nil {
		return err
	}
	defer dir.close()
	if err := d.inTurn(func() error {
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
		return fmt.Errorf("%s: %w: %w", d.path(snapFileName), errNameLost, err)
	}
	return nil
}

// remove deletes the file of a snapshot, unless another snapshot needs it or it is snap.db, which only a newer one replaces.
func (d *snapDir) remove(id string) error {
	var w *snapWriter
	var name string
	err := d.inTurn(func() error {
		w, name = d.writers[id], d.names[id]
		delete(d.writers, id)
		delete(d.names, id)
		if name == snapFileName || d.uses(name) {
			name = ""
		}
		return nil
	})
	// Readers do not wait for this: a large file takes long to delete.
	if w != nil {
		return w.discard()
	}
	if name != "" {
		return os.Remove(d.path(name))
	}
	return err
}

// close leaves the files of incomplete snapshots for the next open to remove.
func (d *snapDir) close() (err error) {
	<-d.turn
	defer func() { d.turn <- struct{}{} }()
	for _, w := range d.writers {
		err = errors.Join(err, w.close())
	}
	d.writers = nil
	return err
}
