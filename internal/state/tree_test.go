package state

import (
	"fmt"
	"maps"
	"slices"
	"testing"
)

// The in-memory tree behaves like a sorted map under random writes, and later writes never change
// an earlier snapshot of the tree.
func TestTreeActsAsSortedMapAndSnapshotsNeverChange(t *testing.T) {
	type writer struct {
		tree tree[int]
		want map[string]int
	}
	random := newRandom(t)
	for _, span := range []int{8, 300, 5000} {
		var frozen []writer
		writers := []*writer{{want: map[string]int{}}}
		for i := 1; i <= 20_000; i++ {
			w := writers[random.IntN(len(writers))]
			key := fmt.Sprintf("%05d", random.IntN(span))
			switch n := random.IntN(100); {
			case n == 0:
				frozen = append(frozen, writer{w.tree.freeze(), maps.Clone(w.want)})
			case n == 1 && len(writers) < 4 && len(frozen) > 0:
				from := &frozen[random.IntN(len(frozen))]
				next := &writer{from.tree, maps.Clone(from.want)}
				next.tree.edition = new(edition)
				writers = append(writers, next)
			case n == 2: // insert a run of ascending keys
				for k := range random.IntN(200) {
					key := fmt.Sprintf("%05d/%03d", span, k)
					w.tree.set(key, i)
					w.want[key] = i
				}
			case n < 10: // update a value in place
				at := w.tree.valuePointer([]byte(key))
				if (at != nil) != (w.want[key] > 0) {
					t.Fatalf("%s is at %p, want %d", key, at, w.want[key])
				}
				if at != nil {
					*at, w.want[key] = i, i
				}
			case n < 50 == (i/4000%2 == 0): // alternate between phases of mostly inserts and mostly deletes
				w.tree.set(key, i)
				w.want[key] = i
			default:
				w.tree.delete(key)
				delete(w.want, key)
			}
			if got, ok := w.tree.get(key); got != w.want[key] || ok != (got > 0) {
				t.Fatalf("%s is %d, want %d", key, got, w.want[key])
			}
		}
		for _, w := range writers {
			frozen = append(frozen, *w)
		}
		for i := range frozen {
			sameTree(t, &frozen[i].tree, frozen[i].want)
		}
	}
}

// sameTree checks that a tree has the same contents as a map, and that its structure is valid.
func sameTree(t *testing.T, tree *tree[int], want map[string]int) {
	t.Helper()
	sorted := slices.Sorted(maps.Keys(want))
	i := 0
	tree.ascend("", func(key string, v int) bool {
		if i == len(sorted) || key != sorted[i] || v != want[key] {
			t.Fatalf("%s: %d is number %d of %d", key, v, i, len(sorted))
		}
		i++
		return true
	})
	if last, _, ok := tree.last(); i != len(sorted) || tree.count != i || ok != (i > 0) || ok && last != sorted[i-1] {
		t.Fatalf("%d keys up to %s, %d counted, want %d", i, last, tree.count, len(sorted))
	}
	for j := 0; j < len(sorted); j += 7 {
		tree.ascend(sorted[j]+"\x00", func(key string, _ int) bool {
			if j+1 == len(sorted) || key != sorted[j+1] {
				t.Fatalf("%s comes after %s", key, sorted[j])
			}
			return false
		})
	}
	if tree.root != nil {
		form(t, tree.root)
	}
}

// form checks that a subtree is balanced and keeps no stale references, and returns its height.
func form(t *testing.T, n *node[int]) int {
	t.Helper()
	if len(n.keys) == 0 || len(n.keys) > fanout {
		t.Fatalf("a node of %d keys", len(n.keys))
	}
	for _, key := range n.keys[len(n.keys):cap(n.keys)] {
		if key != "" {
			t.Fatalf("%q stays", key)
		}
	}
	if n.children != nil && len(n.keys) < fanout && n.children[len(n.keys)] != nil {
		t.Fatal("a kid stays")
	}
	if n.children == nil {
		return 1
	}
	height := form(t, n.children[0])
	for _, kid := range n.children[1:len(n.keys)] {
		if h := form(t, kid); h != height {
			t.Fatalf("leaves at heights %d and %d", height, h)
		}
	}
	return height + 1
}

// BenchmarkTree measures reads and writes in a tree of 100,000 keys, taking a read-only snapshot
// after every 32 writes.
func BenchmarkTree(b *testing.B) {
	const n = 100_000
	var m omap[*entry]
	keys := make([]string, n)
	for i := range keys {
		keys[i] = treeKey(benchPath(i))
		m.set(keys[i], &entry{})
	}
	b.Run("op=replace/batch=32", func(b *testing.B) {
		b.ReportAllocs()
		i, last := 0, m.publish(omap[*entry]{})
		e := new(entry)
		for b.Loop() {
			if i++; i%32 == 0 {
				last = m.publish(last)
			}
			m.set(keys[i*7919%n], e)
		}
	})
	b.Run("op=get", func(b *testing.B) {
		i := 0
		for b.Loop() {
			i++
			if _, ok := m.get(keys[i*7919%n]); !ok {
				b.Fatal("gone")
			}
		}
	})
}
