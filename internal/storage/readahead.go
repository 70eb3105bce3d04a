package storage

import (
	"bytes"
	"encoding/binary"
	"io"
	"sort"
)

// readAhead describes the parts of a bolt file that a transaction is about to use, and reads them
// into the page cache.
//
// Bolt accesses its file through mapped memory. If a page must come from a hanging disk, the thread
// blocks in a page fault. Go treats that thread as running, so the garbage collector waits for it,
// and all other goroutines wait for the collector. A thread that hangs in an ordinary read blocks
// nobody else. So the pages are first read by ordinary calls. The kernel hardly ever evicts one in
// the moment before bolt uses it.
//
// readAhead only reads, and ignores damage, which bolt reports right afterwards. During a
// concurrent write it may read an outdated page.
type readAhead struct {
	bucket   []byte // the bucket that the transaction uses; nil for none
	from, to []byte // the range of keys that the transaction uses
	writes   bool   // the transaction writes, so it needs the list of free pages
	deletes  bool   // the keys are deleted, so bolt may merge the neighbouring pages

	file      io.ReaderAt
	pageSize  int64
	pagesLeft uint64 // pages left to read at most, since a damaged tree may have cycles
	page      []byte
}

// These constants say which overflow pages of a bolt page are read ahead.
const (
	allPages = iota
	keyPages // only the overflow pages that hold keys
)

// keyAboveAll sorts after every key in use, so it leads to the last page of a bucket.
var keyAboveAll = bytes.Repeat([]byte{0xff}, 9)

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
	r.file, r.pageSize, r.pagesLeft = h.file, int64(newest.pageSize), newest.pages
	r.page = make([]byte, r.pageSize)
	if r.writes {
		r.readPage(newest.freelist, allPages)
	}
	b = r.readPage(newest.root, allPages)
	if len(b) == 0 || binary.NativeEndian.Uint16(b[8:]) != boltLeafPage {
		return
	}
	for i := range countElements(b) {
		e := b[boltPageHeader+i*boltElement:]
		at, size := uint64(binary.NativeEndian.Uint32(e[4:])), uint64(binary.NativeEndian.Uint32(e[8:]))
		if value := at + size; value+8 <= uint64(len(e)) && bytes.Equal(e[at:value], r.bucket) {
			if root := binary.NativeEndian.Uint64(e[value:]); root != 0 { // 0: the bucket is inline
				r.readSubtree(root, allPages)
			}
			return
		}
	}
}

// readPage returns page id, or nil if it cannot be read. The result is valid until the next call.
// It also reads the page's overflow pages: all of them, or those with keys, as part says.
func (r *readAhead) readPage(id uint64, part int) []byte {
	if r.pagesLeft == 0 || id > 1<<40 {
		return nil
	}
	r.pagesLeft--
	at := int64(id) * r.pageSize
	if _, err := r.file.ReadAt(r.page, at); err != nil || binary.NativeEndian.Uint64(r.page) != id {
		return nil
	}
	more := int64(binary.NativeEndian.Uint32(r.page[12:]))
	switch {
	case more == 0:
	case part == allPages:
		_, _ = io.Copy(io.Discard, io.NewSectionReader(r.file, at+r.pageSize, min(more*r.pageSize, boltPageBytesMax)))
	case part == keyPages:
		for i := range countElements(r.page) { // an overflowing page has only a few large elements
			e := boltPageHeader + i*boltElement
			_, _ = r.file.ReadAt(make([]byte, 1), at+int64(e)+int64(binary.NativeEndian.Uint32(r.page[e+4:])))
		}
	}
	return r.page
}

// readSubtree reads page id, and the pages below it that lead to the keys from r.from to r.to.
func (r *readAhead) readSubtree(id uint64, part int) {
	b := r.readPage(id, part)
	if b == nil || binary.NativeEndian.Uint16(b[8:]) != boltBranchPage {
		return
	}
	n := countElements(b)
	// child returns the index of the child page that key belongs to, or -1 if key is before all.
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
	var below []page // collected first, because reading a child overwrites b
	for i := max(from-beside, 0); i <= min(max(to, 0)+beside, n-1); i++ {
		p := page{binary.NativeEndian.Uint64(b[boltPageHeader+i*boltElement+8:]), part}
		if r.deletes && i > from && i < to { // wholly deleted, so bolt copies none of its values
			p.part = keyPages
		}
		below = append(below, p)
	}
	for _, p := range below {
		r.readSubtree(p.id, p.part)
	}
}

// countElements returns the number of elements of page b, limited to those whose headers fit in b.
func countElements(b []byte) int {
	return min(int(binary.NativeEndian.Uint16(b[10:])), (len(b)-boltPageHeader)/boltElement)
}
