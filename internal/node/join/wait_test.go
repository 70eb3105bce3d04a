package join

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// When eight nodes start together, the seven with the lowest IDs are chosen to bootstrap the cell,
// and the eighth waits to join them.
func TestEighthNodeWaitsForOtherSevenToBootstrap(t *testing.T) {
	// A cell has at most seven voters.
	round := map[string]PollResult{"z:1": silence}
	addrs := []string{"z:1"}
	for _, id := range "abcdefgh" {
		addr := string(id) + ":1"
		round[addr], addrs = expects(string(id)+".x", nil), append(addrs, addr)
	}
	for id, want := range map[string][]string{"a": nil, "g": nil, "h": addrs[1:8]} {
		s := Planner{Cell: "c", ID: id, Server: round[id+":1"].Server, Join: addrs, Expect: 3}
		if got := s.NextStep(round, 7); got.Do != Wait || !slices.Equal(got.Addrs, want) {
			t.Errorf("%s: got %+v, want to wait with the addresses %v", id, got, want)
		}
	}
}

// A node that is waiting for other nodes to bootstrap the cell stops waiting as soon as they have
// elected a Raft leader.
func TestWaitForBootstrapEndsWhenPeerHasLeaderOrIsGone(t *testing.T) {
	// The wait also ends early if a bootstrapping node stops or restarts.
	const soon = founderProbeInterval
	for _, c := range []struct {
		name        string
		change      func(*testNetwork, *node)
		least, most time.Duration
	}{
		{"nothing changes", func(*testNetwork, *node) {}, IntervalMax * 3 / 4, IntervalMax + soon},
		{"founder is gone", func(w *testNetwork, n *node) { w.leave(n.addr) }, 0, soon},
		{"founder is replaced", func(_ *testNetwork, n *node) { n.id.Incarnation = "y" }, 0, soon},
		{"founder has a leader", func(_ *testNetwork, n *node) { n.cellID[0], n.heard = 1, time.Now() }, 0, soon},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var w testNetwork
				founder, waiter := w.open(t, Config{ID: "a"}), w.open(t, Config{ID: "h"})
				_, h := waiter.pollAddr(founder.addr, nil)
				c.change(&w, founder)
				began := time.Now()
				waiter.awaitFounders([]string{founder.addr}, map[string]PollResult{founder.addr: h})
				if got := time.Since(began); got < c.least || got > c.most {
					t.Errorf("returned after %v, want %v to %v", got, c.least, c.most)
				}
			})
		})
	}
}
