package iotrace

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A sector is the unit that a disk writes atomically. A page is the unit that the kernel writes.
const (
	sector = 512
	page   = 4096
)

// Disk models a directory: the state that is certainly durable, and the later changes that may or
// may not have reached the disk. Replay calls in the order in which they started. A call counts as
// returned once the replay has passed its End.
//
// The model promises less than real file systems do. A name is durable once its directory has been
// synced, and a file's contents and size are durable once the file has been synced. Any subset of
// the unsynced sectors may survive a power failure.
type Disk struct {
	files map[string]*file // what the program sees
	names map[string]*file // what is durable
	moves []move           // changes of names that are not durable yet
}

type file struct {
	dir     bool
	durable content
	pending []*Call // writes and truncations, not durable
}

type content struct {
	size  int64
	pages map[int64][]byte // a stored page is never modified
}

// move is a change of names, not durable yet.
type move struct {
	call *Call
	file *file // the file that gets the name call.To, or call.Path if the file is new
}

// dir returns the directory that must be synced to make the move durable.
func (m move) dir() string {
	if m.call.To != "" {
		return filepath.Dir(m.call.To)
	}
	return filepath.Dir(m.call.Path)
}

func (m move) do(names map[string]*file) {
	c := m.call
	switch c.Op {
	case Create, Mkdir:
		names[c.Path] = m.file
	case Link:
		names[c.To] = m.file
	case Remove:
		delete(names, c.Path)
	case Rename:
		for name, f := range maps.Clone(names) {
			if name == c.Path || strings.HasPrefix(name, c.Path+"/") {
				delete(names, name)
				names[c.To+name[len(c.Path):]] = f
			}
		}
	}
}

// NewDisk returns an empty directory.
func NewDisk() *Disk {
	root := &file{dir: true}
	return &Disk{files: map[string]*file{".": root}, names: map[string]*file{".": root}}
}

// Clone returns an independent copy of the disk.
func (d *Disk) Clone() *Disk {
	copies := map[*file]*file{nil: nil}
	clone := func(f *file) *file {
		if _, ok := copies[f]; !ok {
			copies[f] = &file{f.dir, f.durable.clone(), slices.Clone(f.pending)}
		}
		return copies[f]
	}
	c := &Disk{files: map[string]*file{}, names: map[string]*file{}}
	for name, f := range d.files {
		c.files[name] = clone(f)
	}
	for name, f := range d.names {
		c.names[name] = clone(f)
	}
	for _, m := range d.moves {
		c.moves = append(c.moves, move{m.call, clone(m.file)})
	}
	return c
}

// Do applies a call that succeeded. All earlier calls must have been applied already.
func (d *Disk) Do(c *Call) error {
	f := d.files[c.Path]
	if f == nil && c.Op != Create && c.Op != Mkdir && c.Op != Mark {
		if c.Op == Write || c.Op == Sync || c.Op == Truncate {
			return nil // the call is on a deleted file
		}
		return fmt.Errorf("%v %s: there is no such file", c.Op, c.Path)
	}
	change := func(f *file) {
		m := move{c, f}
		m.do(d.files)
		d.moves = append(d.moves, m)
	}
	switch c.Op {
	case Write, Truncate:
		if c.Offset < 0 {
			return errors.New("a write without a place")
		}
		if c.Synced && c.End > 0 && len(f.pending) == 0 { // otherwise it becomes durable at the next sync, with the earlier writes that it may overlap
			f.durable.apply(c, nil)
			return nil
		}
		f.pending = append(f.pending, c)
	case Sync:
		if f.dir {
			d.moves = slices.DeleteFunc(d.moves, func(m move) bool {
				if m.dir() != c.Path || m.call.End > c.Start {
					return false
				}
				m.do(d.names)
				return true
			})
			return nil
		}
		f.pending = slices.DeleteFunc(f.pending, func(w *Call) bool {
			if w.End > c.Start || w.End == 0 {
				return false
			}
			f.durable.apply(w, nil)
			return true
		})
	case Create:
		if f != nil { // truncated
			f.pending = append(f.pending, &Call{Op: Truncate, Path: c.Path, Start: c.Start, End: c.End})
			return nil
		}
		change(new(file))
	case Mkdir:
		change(&file{dir: true})
	case Link, Remove, Rename:
		change(f)
	}
	return nil
}

// Kill simulates killing the program: the kernel completes the calls in progress and keeps unsynced
// data. Calls of another program may follow, with Start and End counted from the beginning again.
func (d *Disk) Kill(unended []*Call) error {
	before := func(c *Call) *Call {
		past := *c
		past.Start, past.End = -1, -1
		return &past
	}
	for _, c := range unended {
		if c.Op != Sync {
			if err := d.Do(before(c)); err != nil {
				return err
			}
		}
	}
	for _, f := range d.files {
		for i, c := range f.pending {
			f.pending[i] = before(c)
		}
	}
	for i := range d.moves {
		d.moves[i].call = before(d.moves[i].call)
	}
	return nil
}

// Tear chooses which unsynced changes survive a power failure.
type Tear struct {
	Name  func() bool                  // reports for each change of a name, in order, whether it survives
	Write func(*Call) func(int64) bool // returns for each write or truncation whether the sector at an offset survives; nil = none does
}

// Cut writes the contents of the disk after a power failure into the empty directory to. unended
// lists the calls that were in progress.
func (d *Disk) Cut(to string, unended []*Call, tear Tear) error {
	names := maps.Clone(d.names)
	for _, m := range d.moves {
		if tear.Name() {
			m.do(names)
		}
	}
	written := map[*file]string{}
	for _, name := range slices.Sorted(maps.Keys(names)) { // a directory comes before what is in it
		f := names[name]
		path := filepath.Join(to, name)
		if f.dir {
			if err := os.MkdirAll(path, 0o700); err != nil {
				return err
			}
			continue
		}
		if names[filepath.Dir(name)] == nil {
			continue // the entry was lost together with its directory
		}
		if other := written[f]; other != "" {
			if err := os.Link(other, path); err != nil {
				return err
			}
			continue
		}
		written[f] = path
		c := f.durable.clone()
		pending := f.pending
		for _, u := range unended {
			if (u.Op == Write || u.Op == Truncate) && d.files[u.Path] == f {
				pending = append(pending[:len(pending):len(pending)], u)
			}
		}
		for _, w := range pending {
			if there := tear.Write(w); there != nil {
				c.apply(w, there)
			}
		}
		if err := c.write(path); err != nil {
			return err
		}
	}
	return nil
}

func (c content) clone() content { return content{c.size, maps.Clone(c.pages)} }

// apply applies a write. If there is not nil, only the sectors for which it returns true are
// written.
func (c *content) apply(w *Call, there func(off int64) bool) {
	if w.Op == Truncate {
		c.size = w.Size
		for at, p := range c.pages {
			if at >= w.Size {
				delete(c.pages, at)
			} else if at+page > w.Size {
				p = slices.Clone(p)
				clear(p[w.Size-at:])
				c.pages[at] = p
			}
		}
		return
	}
	if c.pages == nil {
		c.pages = map[int64][]byte{}
	}
	var own int64 = -1 // the page that was copied last
	for off, data := w.Offset, w.Data; len(data) > 0; {
		n := min(int64(len(data)), sector-off%sector)
		if there == nil || there(off) {
			at := off / page * page
			if own != at {
				p := make([]byte, page)
				copy(p, c.pages[at])
				c.pages[at], own = p, at
			}
			copy(c.pages[at][off-at:], data[:n])
			c.size = max(c.size, off+n)
		}
		off, data = off+n, data[n:]
	}
}

var zeros [page]byte

func (c content) write(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	err = f.Truncate(c.size)
	for at, p := range c.pages {
		if at < c.size && err == nil && !bytes.Equal(p, zeros[:]) {
			_, err = f.WriteAt(p[:min(page, c.size-at)], at)
		}
	}
	return errors.Join(err, f.Close())
}

// FailedSync models the kernel after a failed sync: the written pages are marked clean, so the
// program can still read them, but no later sync writes them to the disk.
func (d *Disk) FailedSync(c *Call) {
	if f := d.files[c.Path]; f != nil && !f.dir {
		f.pending = nil
	}
}
