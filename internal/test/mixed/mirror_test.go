package mixed

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/contrib/witness"
)

// A mirror that is large enough for pieces keeps every key through a rolling update and a rolling rollback:
// each release saves over what the other has saved, and then starts from the mirror alone.
func TestRollingUpdateAndRollbackWithLargeMirror(t *testing.T) {
	c := newCell(t, mirrored)
	c.askUntilDone(c.nodes["a"], Fill)
	c.awaitPieces()

	// The Raft leader saves, so the releases take turns.
	a := c.roll("a", next)
	c.makeRaftLeader(a)
	c.verify("the checkout saves")
	c.makeRaftLeader("b")
	c.verify("the last release saves again")
	b := c.rollLeader("b", next)
	c.makeRaftLeader(b)
	third := c.roll("c", next)
	c.restartFromMirror(next)
	c.compareLargeKeys()

	for _, id := range []string{a, b, third} {
		c.rollLeader(id, last)
	}
	c.restartFromMirror(last)
	c.compareLargeKeys()
}

func (c *cell) mirrorURL() string { return "file://" + filepath.ToSlash(c.file("mirror")) }

// awaitPieces waits until the mirror's pieces have more bytes than a mirror without pieces may have.
func (c *cell) awaitPieces() {
	c.t.Helper()
	const smallBytesMax = 256 << 10
	m, err := witness.OpenMirror(c.mirrorURL())
	c.must(err)
	c.await("the keys in the mirror's pieces", func() error {
		files, err := filepath.Glob(c.file("mirror.part????"))
		c.must(err)
		size := 0
		for _, file := range files {
			value, _, err := m.Load(c.t.Context(), strings.TrimPrefix(filepath.Ext(file), "."))
			c.must(err)
			size += len(value)
		}
		if size <= smallBytesMax {
			return fmt.Errorf("%d values have %d bytes", len(files), size)
		}
		return nil
	})
}

// restartFromMirror closes all replicas, and starts them with the release r. The next cell must have every
// acknowledged write.
func (c *cell) restartFromMirror(r release) {
	c.t.Helper()
	c.stopLoad()
	for _, id := range c.ids() {
		c.stop(id)
	}
	for _, id := range c.ids() {
		c.startIdle(id, r)
	}
	c.awaitNewEpoch()
	c.startLoad()
	c.verify(fmt.Sprintf("the %s release has started from the mirror", r))
}

func (c *cell) compareLargeKeys() {
	c.t.Helper()
	for _, p := range c.nodes {
		c.askUntilDone(p, Compare)
	}
}
