package state

import (
	"bytes"
	"encoding/binary"
	"strings"
)

// omap is an ordered map of strings with one writer, whose published copies are immutable and read without locks. A publish costs
// the same at any size.
type omap[V any] struct {
	tree[V]
	dirty bool // written since the last publish
	at    *V   // what valuePointer gave, while it is good
}

func (o *omap[V]) len() int                   { return o.count }
func (o *omap[V]) set(key string, v V)        { o.tree.set(key, v); o.dirty, o.at = true, nil }
func (o *omap[V]) replace(key string, v V)    { o.tree.replace(key, v); o.dirty = true }
func (o *omap[V]) has(key string) bool        { _, ok := o.get(key); return ok }
func (o *omap[V]) delete(key string)          { o.tree.delete(key); o.dirty, o.at = true, nil }
func (o *omap[V]) all(f func(string, V) bool) { o.ascend("", f) }

// prefix calls f for the keys that begin with p, in order, until it returns false. f must not write to o.
func (o *omap[V]) prefix(p string, f func(key string, v V) bool) {
	o.ascend(p, func(key string, v V) bool { return strings.HasPrefix(key, p) && f(key, v) })
}

// first gives the first key that begins with p.
func (o *omap[V]) first(p string) (value V, ok bool) {
	o.prefix(p, func(_ string, v V) bool {
		value, ok = v, true
		return false
	})
	return value, ok
}

// publish gives readers what the writer has now; old is what it gave them before.
func (o *omap[V]) publish(old omap[V]) omap[V] {
	if !o.dirty {
		return old
	}
	o.dirty, o.at = false, nil
	return omap[V]{tree: o.freeze()}
}

// fork gives a new writer its handle on a published map, which is not touched: others may do the same at the same moment.
func (o *omap[V]) fork() omap[V] {
	own := o.tree
	own.edition = new(edition)
	return omap[V]{tree: own}
}

// save gives the writer's map as it is, for the writer to go back to.
func (o *omap[V]) save() omap[V] {
	o.at = nil
	return omap[V]{tree: o.freeze(), dirty: o.dirty}
}

// Keys. Numbers are big endian, so that they sort like numbers.

func key64(n uint64) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	return string(b[:])
}

func key128(hi, lo uint64) string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], hi)
	binary.BigEndian.PutUint64(b[8:], lo)
	return string(b[:])
}

// ticketKey sorts the owners of one path by ticket. No path has a NUL, so no path's keys lie among another's.
func ticketKey(path string, ticket uint64) string {
	return path + "\x00" + key64(ticket)
}

// treeKey is the parent's path, a NUL, and the name: so the children of one directory stand side by side, and apart from
// their own children. The root's is the NUL alone.
func treeKey(path string) string {
	cut := strings.LastIndexByte(path, '/')
	return path[:cut] + "\x00" + path[cut+1:]
}

// appendTreeKey appends the treeKey of a path to b.
func appendTreeKey[P string | []byte](b []byte, path P) []byte {
	b = append(b, path...)
	b[bytes.LastIndexByte(b, '/')] = 0
	return b
}

// isTreeKey reports whether key is path's, without making it.
func isTreeKey(key, path string) bool {
	cut := strings.LastIndexByte(path, '/')
	return len(key) == len(path) && key[:cut] == path[:cut] && key[cut] == 0 && key[cut+1:] == path[cut+1:]
}

// childPrefix begins the treeKeys of all children of dir, and for the root its own too.
func childPrefix(dir string) string {
	if dir == "/" {
		return "\x00"
	}
	return dir + "\x00"
}

func parentOf(path string) string {
	if cut := strings.LastIndexByte(path, '/'); cut > 0 {
		return path[:cut]
	}
	return "/"
}

// canonical reports whether path has the form "/a/b". Callers clean paths before they propose; the state machine looks
// again because a path out of form would break the tree.
func canonical(path string) bool {
	if path == "/" {
		return true
	}
	if len(path) < 2 || len(path) > pathMax || path[0] != '/' || path[len(path)-1] == '/' || strings.IndexByte(path, 0) >= 0 {
		return false
	}
	return !strings.Contains(path, "//")
}

// pathMax bounds what one command can make of missing parents, each of which has its own path.
const pathMax = 4096
