package twins

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// A past is something that a cell has been through. It is over when apply returns. Its calls may
// fail, so their errors are ignored.
type past struct {
	name      string
	apply     func(*usedCell)
	allowance time.Duration // by how much this past may delay a write, as the manual says
}

var pasts = []past{
	{name: "upload", apply: func(c *usedCell) { c.write(c.subject, 1, 25, largeValue) }},
	{name: "smallwrites", apply: func(c *usedCell) { c.write(c.subject, 50, 10, smallValue) }},
	{name: "download", apply: download},
	{name: "abandoned", apply: abandonLargeWrites},
	{name: "overload", apply: overload},
	{name: "slownet", apply: slowNetwork},
	{name: "slowdisk", apply: slowDisks},
	{name: "noquorum", apply: loseQuorum},
	{name: "outage", apply: loseNetwork},
	{name: "reconnects", apply: resetConnections},
	{name: "elections", apply: forceElections},
	{name: "brokenroute", apply: breakRoute},
	// The members keep using a relay for five minutes, and the fault may hit that relay.
	{name: "mtuhole", apply: loseLargePackets, allowance: 15 * time.Second},
	{name: "idle", apply: func(*usedCell) { time.Sleep(time.Minute) }},
}

func findPast(name string) past {
	return pasts[slices.IndexFunc(pasts, func(p past) bool { return p.name == name })]
}

const (
	mtu        = 1400
	smallValue = 1500
	largeValue = 200 << 10
)

func download(c *usedCell) {
	c.write(c.Node(0).Client, 1, 1, largeValue)
	for range 25 {
		c.subject.Get(c.t.Context(), key)
	}
}

func abandonLargeWrites(c *usedCell) {
	c.eachNode(c.StallDisk)
	for range 10 {
		ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Millisecond)
		c.subject.Set(ctx, key, make([]byte, largeValue))
		cancel()
	}
	c.eachNode(c.Resume)
}

func overload(c *usedCell) {
	c.setFlushTime(200 * time.Millisecond)
	c.write(c.subject, 5500, 1, 16)
	c.setFlushTime(0)
}

func slowNetwork(c *usedCell) {
	c.Delay(200*time.Millisecond, 400*time.Millisecond)
	c.work(30 * time.Second)
	c.Delay(lan/2, lan/2)
}

func slowDisks(c *usedCell) {
	c.setFlushTime(700 * time.Millisecond)
	c.work(20 * time.Second)
	c.setFlushTime(0)
}

func loseQuorum(c *usedCell) {
	c.Partition([]int{0}, []int{1})
	c.work(40 * time.Second)
	c.Heal()
}

func loseNetwork(c *usedCell) {
	c.eachNode(c.CutClients)
	loseQuorum(c)
}

func resetConnections(c *usedCell) {
	hosts := []string{"n0", "n1", "n2", "client"}
	for range 15 {
		c.work(1500 * time.Millisecond)
		for i, a := range hosts {
			for _, b := range hosts[:i] {
				c.net.Reset(a, b)
			}
		}
	}
}

func forceElections(c *usedCell) {
	for range 8 {
		c.Partition([]int{c.leader()})
		c.work(2 * time.Second)
		c.Heal()
		time.Sleep(time.Second)
	}
}

func breakRoute(c *usedCell) {
	c.Cut(0, 1)
	c.Cut(1, 0)
	c.work(20 * time.Second)
	c.Heal()
}

func loseLargePackets(c *usedCell) {
	c.net.Narrow("n0", "n1", mtu)
	c.work(40 * time.Second)
	c.net.Narrow("n0", "n1", 0)
}

func (c *usedCell) setFlushTime(d time.Duration) {
	c.eachNode(func(i int) { c.SlowDisk(i, d) })
}

// write lets several goroutines write so many values each, and waits for them.
func (c *usedCell) write(client *chubby.Client, writers, each, size int) {
	var writing sync.WaitGroup
	for range writers {
		writing.Go(func() {
			for range each {
				client.Set(c.t.Context(), key, make([]byte, size))
			}
		})
	}
	writing.Wait()
}

// work lets the subject and n0 try two writes a second, for the given time.
func (c *usedCell) work(d time.Duration) {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	defer cancel()
	var writing sync.WaitGroup
	for _, client := range []*chubby.Client{c.subject, c.Node(0).Client} {
		writing.Go(func() {
			for ctx.Err() == nil {
				client.Set(ctx, key, make([]byte, smallValue))
				select {
				case <-ctx.Done():
				case <-time.After(500 * time.Millisecond):
				}
			}
		})
	}
	writing.Wait()
}
