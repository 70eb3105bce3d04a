package storage

import (
	"bytes"
	"encoding/binary"
	"io"
	"sort"
)

// readAhead says which parts of a bolt file a transaction is about to use.
//
// Bolt sees its file through mapped memory. If a page must come from a disk that hangs, the thread that needs the page stands still.
// Go takes that thread for one that computes, so the garbage collector waits for it, and all other goroutines wait for the collector.
// Nobody waits for a thread that hangs in an ordinary read. So the pages are first read by ordinary calls, and then the kernel has
// them. It hardly ever drops one again in the moment between.
//
// readAhead only reads, and reports no damage: bolt does, right after it. Beside a writer it may read an outdated page.
type readAhead struct {
	bucket   []byte // nil = none
	from, to []byte // keys in it
	writes   bool   // the list of free pages, too
	deletes  bool   // the keys go; bolt may join what is left with the pages beside it

	file     io.ReaderAt
	pageSize int64
	left     uint64 // pages that it may yet read: a damaged tree need not end
	page     []byte
}

// Bolt uses all or some of the pages that belong together.
const (
	allPages = iota
	keyPages // those with keys, which are beside their values
)

// lastKey is above all that are used.
var lastKey = bytes.Repeat([]byte{0xff}, 9)

func (h *boltHandle) readAhead(r readAhead) {
	var newest boltMetaPage
	b := make([]byte, boltPageHeader+boltMetaBytes)
	for i := range int64(2) {
		_, err := h.file.ReadAt(b, i*int64(newest.pageSize))
		m, ok := parseBoltMeta(b[boltPageHeader:])
		if err != nil || !ok || m.pageSize < 1024 || m.pageSize > 1<<26 {
			return
		}
		if m.tx >= newest.tx {
			newest = m
		}
	}
	r.file, r.pageSize, r.left = h.file, int64(newest.pageSize), newest.pages
	r.page = make([]byte, r.pageSize)
	if r.writes {
		r.read(newest.freelist, allPages)
	}
	b = r.read(newest.root, allPages)
	if len(b) == 0 || binary.NativeEndian.Uint16(b[8:]) != boltLeaf {
		return
	}
	for i := range elementsIn(b) {
		e := b[boltPageHeader+i*boltElement:]
		at, size := uint64(binary.NativeEndian.Uint32(e[4:])), uint64(binary.NativeEndian.Uint32(e[8:]))
		if value := at + size; value+8 <= uint64(len(e)) && bytes.Equal(e[at:value], r.bucket) {
			if root := binary.NativeEndian.Uint64(e[value:]); root != 0 { // else it is in this page
				r.tree(root, allPages)
			}
			return
		}
	}
}

// read gives a page, which is there until the next one is read, or nil. It reads a part of those that belong to it, too.
func (r *readAhead) read(id uint64, part int) []byte {
	if r.left == 0 || id > 1<<40 {
		return nil
	}
	r.left--
	at := int64(id) * r.pageSize
	if _, err := r.file.ReadAt(r.page, at); err != nil || binary.NativeEndian.Uint64(r.page) != id {
		return nil
	}
	more := int64(binary.NativeEndian.Uint32(r.page[12:]))
	switch {
	case more == 0:
	case part == allPages:
		_, _ = io.Copy(io.Discard, io.NewSectionReader(r.file, at+r.pageSize, min(more*r.pageSize, boltPageMost)))
	case part == keyPages:
		for i := range elementsIn(r.page) { // a few large ones
			e := boltPageHeader + i*boltElement
			_, _ = r.file.ReadAt(make([]byte, 1), at+int64(e)+int64(binary.NativeEndian.Uint32(r.page[e+4:])))
		}
	}
	return r.page
}

// tree reads what is below a page and leads to the keys.
func (r *readAhead) tree(id uint64, part int) {
	b := r.read(id, part)
	if b == nil || binary.NativeEndian.Uint16(b[8:]) != boltBranch {
		return
	}
	n := elementsIn(b)
	// child gives the one in which a key is or would be, -1 if it comes before all.
	child := func(key []byte) int {
		return sort.Search(n, func(i int) bool {
			e := b[boltPageHeader+i*boltElement:]
			at, size := uint64(binary.NativeEndian.Uint32(e)), uint64(binary.NativeEndian.Uint32(e[4:]))
			return at+size > uint64(len(e)) || bytes.Compare(e[at:at+size], key) > 0
		}) - 1
	}
	from, to, beside := child(r.from), child(r.to), 0
	if r.deletes {
		beside = 1
	}
	type page struct {
		id   uint64
		part int
	}
	var below []page // b is used again
	for i := max(from-beside, 0); i <= min(max(to, 0)+beside, n-1); i++ {
		p := page{binary.NativeEndian.Uint64(b[boltPageHeader+i*boltElement+8:]), part}
		if r.deletes && i > from && i < to { // nothing of it is left, whose values would be copied
			p.part = keyPages
		}
		below = append(below, p)
	}
	for _, p := range below {
		r.tree(p.id, p.part)
	}
}

// elementsIn gives how many elements a page has, as far as they are on its first one.
func elementsIn(b []byte) int {
	return min(int(binary.NativeEndian.Uint16(b[10:])), (len(b)-boltPageHeader)/boltElement)
}
