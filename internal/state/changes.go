package state

import (
	"bufio"
	"fmt"
	"io"

	"github.com/chubbygo/chubby/internal/base/sum"
)

// changesMagic begins encoded changes. They have the version and the sections of a snapshot, and the
// same first section. Each other record is a key of that section's map, followed by one record that
// the snapshot has for the key. A key alone means that the snapshot has none. See docs/internals/format.md.
const changesMagic = "chubbyCH"

// Changes tracks how a state differs from an earlier one, its base. Time and memory grow with the
// number of changed keys, and not with the state. The base itself is not kept in memory.
// Changes is not safe for concurrent use.
type Changes struct {
	last   *State
	keys   [len(mapSections)]tree[changedKey] // a key leaves when neither the base nor last has it
	writes int64                              // the number of calls of Write
}

type changedKey struct {
	inBase bool
	since  int64 // Changes.writes when the key last changed
}

// NewChanges returns the empty changes of base.
func NewChanges(base *State) *Changes { return &Changes{last: base} }

// Advance adds the changes up to next. It is quick if one Machine has made next from the previous
// state. Otherwise the result is still correct, but every key counts as changed.
func (c *Changes) Advance(next *State) {
	for i, section := range mapSections {
		section.diff(c.last, next, func(key string, inLast, inNext bool) { c.note(i, key, inLast, inNext) })
	}
	// The record of a file has its end time, which changes without the file.
	diffTrees(&c.last.ends.tree, &next.ends.tree, func(path string, inLast, inNext bool) {
		if inLast && inNext {
			c.note(sectionEntries-sectionSlots, treeKey(path), true, true)
		}
	})
	c.last = next
}

func (c *Changes) note(section int, key string, inLast, inNext bool) {
	k, ok := c.keys[section].get(key)
	if !ok {
		k.inBase = inLast
	}
	if k.since = c.writes; k.inBase || inNext {
		c.keys[section].set(key, k)
	} else {
		c.keys[section].delete(key)
	}
}

// Write encodes the changes, and returns their size. repeated is the number of bytes that this and the
// earlier calls have spent on writing a key's present value again. A newer base would have saved them.
func (c *Changes) Write(w io.Writer) (size, repeated int64, err error) {
	p := newSnapshotWriter(w, changesMagic, c.last.snapshotVersion())
	c.last.writeCell(p)
	for i, section := range mapSections {
		p.begin(byte(sectionSlots + i))
		c.keys[i].ascend("", func(key string, k changedKey) bool {
			before := p.size()
			p.rec = p.rec[:0]
			p.text(key)
			p.prefix = len(p.rec)
			if section.writeKey(p, c.last, key); p.size() == before {
				p.record()
			}
			repeated += (p.size() - before) * (c.writes - k.since)
			return true
		})
		p.end()
	}
	c.writes++
	return p.n, repeated, p.err
}

// WriteChanged writes the snapshot of the state that results from s and the changes that [Changes.Write]
// has encoded. It cannot tell whether s is their base, so the caller must know. It returns the errors of [Read].
func (s *State) WriteChanged(w io.Writer, changes io.Reader) error {
	in := &snapshotReader{r: bufio.NewReaderSize(changes, snapshotBuffer), sum: sum.New()}
	version, err := in.version(changesMagic)
	if err != nil {
		return err
	}
	out := newSnapshotWriter(w, snapshotMagic, version)
	copyRecord := func(f *fields) error {
		if out.rec = append(out.rec, f.Take(uint64(len(f.Rest())))...); len(out.rec) > 0 {
			out.record()
		}
		return out.err
	}
	out.begin(sectionCell)
	if err := in.section(sectionCell, copyRecord); err != nil {
		return fmt.Errorf("section %d: %w", sectionCell, err)
	}
	out.end()
	for i, section := range mapSections {
		id, last, next := byte(sectionSlots+i), "", "" // the keys of s from next on are still to be written
		out.begin(id)
		err := in.section(id, func(f *fields) error {
			key := f.text()
			if key < last {
				return fmt.Errorf("%w: %w", ErrCorrupt, errOrder)
			}
			section.writeRange(out, s, next, &key)
			last, next = key, key+"\x00"
			return copyRecord(f)
		})
		if err != nil {
			return fmt.Errorf("section %d: %w", id, err)
		}
		section.writeRange(out, s, next, nil)
		out.end()
	}
	if err := in.end(); err != nil {
		return err
	}
	return out.err
}

// diffTrees calls f once for each key that has different values in the trees, or that only one of them
// has. It skips the nodes that they share.
func diffTrees[V comparable](old, next *tree[V], f func(key string, inOld, inNext bool)) {
	old.root.visitUnshared(next, func(key string, v V) {
		if w, ok := next.get(key); !ok || w != v {
			f(key, true, ok)
		}
	})
	next.root.visitUnshared(old, func(key string, _ V) {
		if _, ok := old.get(key); !ok {
			f(key, false, true)
		}
	})
}

// visitUnshared calls f for the keys in those leaves below n that other does not have. n may be nil.
func (n *node[V]) visitUnshared(other *tree[V], f func(key string, v V)) {
	if n == nil || other.hasNode(n) {
		return
	}
	for i, key := range n.keys {
		if n.children == nil {
			f(key, n.values[i])
		} else {
			n.children[i].visitUnshared(other, f)
		}
	}
}

// hasNode reports whether n is a node of t. Then n lies on the way to each key below it.
func (t *tree[V]) hasNode(n *node[V]) bool {
	leaf := n
	for leaf.children != nil {
		leaf = leaf.children[0]
	}
	at := t.root
	for at != nil && at != n && at.children != nil {
		at = at.children[childIndex(at.keys, leaf.keys[0])]
	}
	return at == n
}
