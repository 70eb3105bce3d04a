package join

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// lineCounter counts the log lines that contain a text.
type lineCounter struct {
	atomic.Int32
	text string
}

func (c *lineCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), c.text) {
		c.Add(1)
	}
	return len(line), nil
}

// enterAndCount calls Enter, and counts the node's warnings that contain text.
func (n *node) enterAndCount(t *testing.T, text string) *lineCounter {
	t.Helper()
	lines := &lineCounter{text: text}
	n.config.Logger = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
	if err := n.Enter(); err != nil {
		t.Fatal(err)
	}
	return lines
}

// withNames is a network that resolves some DNS names.
type withNames struct {
	network
	names map[string][]string
}

func (n withNames) Resolve(ctx context.Context, addr string) ([]string, error) {
	if addrs, ok := n.names[addr]; ok {
		return addrs, nil
	}
	return n.network.Resolve(ctx, addr)
}

// reopenAlone starts a node whose disk has a cell of one, and counts its warnings of other cells.
func reopenAlone(t *testing.T, w *testNetwork, cell, id string, c Config) (*node, *lineCounter) {
	t.Helper()
	c.ID, c.HasDisk = id, true
	n := new(testNetwork).open(t, c) // The nodes of w must not call n before it is set up.
	n.town, n.config.Cell = w, cell
	n.net = withNames{n, map[string][]string{"all:1": {"a:1", "b:1", "c:1"}}}
	n.list = n.singleNodeFounding()
	n.conf = n.list.Servers
	lines := n.enterAndCount(t, "another cell")
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[n.addr] = n
	return n, lines
}

// Nodes that each started alone all warn when Peers or Join leads them to each other.
func TestNodesThatStartedAloneWarnOfEachOther(t *testing.T) {
	for name, config := range map[string]Config{
		"Peers":    {Peers: map[string]string{"a": "a:1", "b": "b:1", "c": "c:1"}},
		"DNS name": {Join: []string{"all:1"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &testNetwork{nodes: make(map[string]*node)}
				warnings := make(map[string]*lineCounter)
				for _, id := range []string{"a", "b", "c"} {
					_, warnings[id] = reopenAlone(t, w, "c", id, config)
					time.Sleep(20 * time.Second)
				}
				for id, lines := range warnings {
					if got := lines.Load(); got != 1 {
						t.Errorf("%s: got %d warnings, want 1", id, got)
					}
				}
			})
		})
	}
}

// A cell of one does not warn of empty nodes or of a cell with another name. It polls rarely, and
// stops when it has grown.
func TestGrowingCellDoesNotWarnOfOtherCells(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := new(testNetwork)
		w.open(t, Config{ID: "b"})
		reopenAlone(t, w, "billing", "c", Config{})
		a, warnings := reopenAlone(t, w, "c", "a", Config{Join: []string{"all:1", "down:1"}})
		lookupsAfter := func(d time.Duration) int {
			time.Sleep(d)
			w.mu.Lock()
			defer w.mu.Unlock()
			return w.lookups
		}
		if before, after := lookupsAfter(2*time.Minute), lookupsAfter(time.Minute); after-before > 3 {
			t.Errorf("got %d lookups in an idle minute, want at most 3", after-before)
		}
		a.mu.Lock()
		a.conf = append(a.conf, raft.Server{ID: "b.x", Address: "b:1"})
		a.mu.Unlock()
		if before, after := lookupsAfter(time.Minute), lookupsAfter(time.Minute); after != before {
			t.Errorf("got %d lookups after the cell has grown, want none", after-before)
		}
		if got := warnings.Load(); got != 0 {
			t.Errorf("got %d warnings, want none", got)
		}
	})
}
