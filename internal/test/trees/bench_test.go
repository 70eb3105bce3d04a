package trees

import (
	"fmt"
	"iter"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// BenchmarkTree compares GetTree with a walk, and shows that one change costs the same in a small and
// a large tree. Each directory has 50 files of 100 bytes.
func BenchmarkTree(b *testing.B) {
	for _, keys := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			cell := chubbytest.NewCell(b, 1)
			local := cell.Leader().Client
			fillTree(b, local, keys)
			remote := cell.Dial()
			b.Run("client=member", func(b *testing.B) { benchmarkClient(b, local, keys) })
			b.Run("client=remote", func(b *testing.B) { benchmarkClient(b, remote, keys) })
		})
	}
}

// BenchmarkAllInBusyProcess measures one loop over 5,000 files, beside goroutines that compute.
func BenchmarkAllInBusyProcess(b *testing.B) {
	tree := fillTree(b, chubbytest.NewCell(b, 1).Leader().Client, 5000)
	for _, busy := range []int{0, 8} {
		b.Run(fmt.Sprint("busy=", busy), func(b *testing.B) {
			defer keepRunning(busy, func() {})()
			for b.Loop() {
				for range tree.All() {
				}
			}
		})
	}
}

// BenchmarkSetBesideLoops measures a write to three members, while their process keeps looping over
// 20,000 files.
func BenchmarkSetBesideLoops(b *testing.B) {
	leader := chubbytest.NewCell(b, 3).Leader().Client
	tree := fillTree(b, leader, 20_000)
	for _, loops := range []int{0, 4, 100} {
		b.Run(fmt.Sprint("loops=", loops), func(b *testing.B) {
			defer keepRunning(loops, func() {
				for range tree.All() {
				}
			})()
			for b.Loop() {
				if _, err := leader.Set(b.Context(), "/value", nil); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// fillTree writes files of 100 bytes below /t, 50 in each directory, and returns their Tree.
func fillTree(b *testing.B, c *chubby.Client, files int) chubby.Tree {
	for dir := range files / 50 {
		var ops []chubby.Op
		for file := range 50 {
			ops = append(ops, chubby.OpSet(fmt.Sprintf("/t/d%d/f%d", dir, file), make([]byte, 100)))
		}
		if _, err := c.Txn(b.Context(), chubby.Txn{Then: ops}); err != nil {
			b.Fatal(err)
		}
	}
	tree, err := c.GetTree(b.Context(), "/t")
	if err != nil {
		b.Fatal(err)
	}
	return tree
}

func benchmarkClient(b *testing.B, c *chubby.Client, keys int) {
	b.Run("call=GetTree", func(b *testing.B) {
		for b.Loop() {
			if tree, err := c.GetTree(b.Context(), "/t"); err != nil || tree.Len() != keys {
				b.Fatal(tree.Len(), err)
			}
		}
	})
	b.Run("call=walk", func(b *testing.B) {
		for b.Loop() {
			files := make(map[string]chubby.Entry)
			if collectFiles(b, c, "/t", files); len(files) != keys {
				b.Fatal(len(files))
			}
		}
	})
	b.Run("call=change", func(b *testing.B) {
		next, stop := iter.Pull2(c.ObserveTree(b.Context(), "/t"))
		defer stop()
		last, _, _ := next()
		for b.Loop() {
			if _, err := c.Set(b.Context(), "/t/d0/f0", make([]byte, 100)); err != nil {
				b.Fatal(err)
			}
			tree, err, _ := next()
			if changed := tree.Diff(last); err != nil || len(changed) != 1 {
				b.Fatal(len(changed), err)
			}
			last = tree
		}
	})
}

// collectFiles walks dir with ListContents, and adds its files to a map.
func collectFiles(b *testing.B, c *chubby.Client, dir string, files map[string]chubby.Entry) {
	list, err := c.ListContents(b.Context(), dir)
	if err != nil {
		b.Fatal(err)
	}
	for _, e := range list {
		if e.Stat.Children > 0 {
			collectFiles(b, c, e.Path, files)
		} else {
			files[e.Path] = e
		}
	}
}
