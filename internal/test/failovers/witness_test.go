package failovers

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

// store holds the register of a pair's witness in memory. A request takes 10 ms.
type store struct {
	cut [3]atomic.Bool // for each node, whether its requests are held back

	mu      sync.Mutex
	value   []byte
	version string
	swaps   int
}

// option gives a node its connection to the store.
func (s *store) option(o *chubby.Options) { o.Witness = storeClient{s, nodeNumber(o.ID)} }

type storeClient struct {
	*store
	node int
}

// travel waits until a request has reached the store.
func (c storeClient) travel(ctx context.Context) error {
	for {
		time.Sleep(10 * time.Millisecond)
		if ctx.Err() != nil || !c.cut[c.node].Load() {
			return ctx.Err()
		}
	}
}

func (c storeClient) Load(ctx context.Context) ([]byte, string, error) {
	if err := c.travel(ctx); err != nil {
		return nil, "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.value, c.version, nil
}

func (c storeClient) Swap(ctx context.Context, version string, value []byte) error {
	if err := c.travel(ctx); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if version != c.version {
		return errors.New("the value has changed")
	}
	c.swaps++
	c.value, c.version = slices.Clone(value), strconv.Itoa(c.swaps)
	return nil
}

// awaitTolerance waits until the status allows any node to stop, and returns the Raft leader.
func (c *testCell) awaitTolerance() (leader int) {
	c.t.Helper()
	for ctx := c.within(2 * time.Minute); ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		ready, leader := 0, -1
		for i := range c.voters {
			s := c.Node(i).Status()
			if s.Ready {
				ready++
			}
			if s.ID == s.LeaderID && s.Tolerated > 0 {
				leader = i
			}
		}
		if ready == c.voters && leader >= 0 {
			return leader
		}
	}
	c.t.Fatal("the status never allowed a node to stop")
	return -1
}
