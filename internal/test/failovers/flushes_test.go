package failovers

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// flushingCell is a testCell whose disks flush as often as real ones.
type flushingCell struct {
	*testCell
	flushes [7]atomic.Int64 // for each node, the time.Duration of a flush
}

// newFlushingCell returns a cell whose disks are instant at first.
func newFlushingCell(t *testing.T, voters int, opts ...func(*chubby.Options)) *flushingCell {
	c := new(flushingCell)
	c.testCell = newTestCell(t, voters, append(opts, func(o *chubby.Options) {
		i, next := nodeNumber(o.ID), o.Hooks.Storage
		o.Hooks.Storage = func(op string) error {
			c.delayStorage(i, op)
			return next(op)
		}
	})...)
	t.Cleanup(func() { c.setFlushes(0) })
	return c
}

// nodeNumber returns 1 for "n1".
func nodeNumber(id string) int { return int(id[1] - '0') }

// setFlush makes a flush on node i take d on average: three quarters in SlowDisk, and the rest in delayStorage.
func (c *flushingCell) setFlush(i int, d time.Duration) {
	c.flushes[i].Store(int64(d))
	c.SlowDisk(i, d*3/4)
}

func (c *flushingCell) setFlushes(d time.Duration) {
	for i := range c.voters {
		c.setFlush(i, d)
	}
}

// delayStorage adds what SlowDisk lacks: jitter, and the second flush that bolt needs for a term or a vote.
func (c *flushingCell) delayStorage(i int, op string) {
	flush := time.Duration(c.flushes[i].Load())
	if op == "vote" {
		time.Sleep(flush)
	}
	time.Sleep(rand.N(flush/2 + 1))
}
