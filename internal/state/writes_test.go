package state

import (
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/state/command"
)

// A command changes only the keys that its row in kinds.go tells caches to drop.
func TestEveryCommandKindDeclaresItsWrites(t *testing.T) {
	random := newRandom(t)
	for range 100 {
		g, m := newGenerator(random.IntN), NewMachine(New("local", 7))
		for i := range 250 {
			raw, term := g.next(m.State())
			var c command.Command
			if err := command.Decode(raw, &c); err != nil {
				t.Fatalf("decode %x: %v", raw, err)
			}
			if _, err := m.Apply(uint64(i+1), term, raw); err != nil {
				t.Fatalf("apply %x: %v", raw, err)
			}
			_, events := m.Publish()
			if len(c.Ends()) > 0 {
				continue // Caches find the keys of an ending session by that session, not by their paths.
			}
			for _, e := range events {
				switch e.Kind {
				case Created, Modified, Deleted, ACLChanged:
					if !declaresWrite(&c, e.Path) {
						t.Fatalf("%q changed %s, which caches would keep; correct its row in kinds.go", c.Kind, e.Path)
					}
				}
			}
		}
	}
}

// declaresWrite reports whether c makes caches drop the key changed. A write includes the parents of
// its path, because it may create them.
func declaresWrite(c *command.Command, changed string) bool {
	contains := func(dir, path string) bool { return dir == "/" || strings.HasPrefix(path+"/", dir+"/") }
	for path, reach := range c.Writes() {
		if contains(changed, path) || reach == command.ReachTree && contains(path, changed) {
			return true
		}
	}
	return false
}
