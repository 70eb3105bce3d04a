package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// writes sets files through a node, one after the other, and gives the median of their times, and the longest.
func writes(t *testing.T, n *chubby.Node, count int) (p50, most time.Duration) {
	t.Helper()
	var times []time.Duration
	for i := range count {
		start := time.Now()
		if _, err := n.Set(t.Context(), key(i), make([]byte, 100)); err != nil {
			t.Fatal(err)
		}
		times = append(times, time.Since(start))
	}
	slices.Sort(times)
	return times[count/2], times[count-1]
}

func others(leader int) []int {
	return slices.DeleteFunc([]int{0, 1, 2}, func(i int) bool { return i == leader })
}

// A follower whose disk is a hundred times slower than the others' costs nobody anything, and is there when it is needed.
func TestSlowFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Delay(time.Millisecond, time.Millisecond)
		leader := cell.Leader()
		l := cell.Index(leader)
		for i := range 3 {
			cell.SlowDisk(i, 3*time.Millisecond)
		}
		before, _ := writes(t, leader, 300)
		slow, quick := others(l)[0], others(l)[1]
		cell.SlowDisk(slow, 300*time.Millisecond)
		after, most := writes(t, leader, 300)
		t.Logf("a write takes %v, beside a slow follower %v, at most %v", before, after, most)
		if after > before*11/10 || most > 2*before {
			t.Errorf("a write takes %v beside a slow follower, at most %v, and %v without", after, most, before)
		}
		if cell.Leader() != leader {
			t.Error("another leader")
		}
		// Now it is needed for the majority.
		cell.Crash(quick)
		if _, err := leader.Set(t.Context(), "/needed", nil); err != nil {
			t.Fatal(err)
		}
		cell.SlowDisk(slow, 0)
		cell.Restart(quick)
	})
}

// A leader whose disk is slow goes on leading. One whose disk hangs is replaced, again and again; no acknowledged write, no
// lock and no session is lost, and writes through the others go on.
func TestLeadersDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		leader := cell.Leader()
		locks := make([]*chubby.Lock, 3)
		for i := range locks {
			l, err := cell.Node(i).Lock(t.Context(), fmt.Sprint("/held/", i))
			if err != nil {
				t.Fatal(err)
			}
			locks[i] = l
		}
		cell.SlowDisk(cell.Index(leader), 100*time.Millisecond)
		if _, most := writes(t, leader, 100); most > time.Second {
			t.Errorf("a write took %v with a disk that takes 100 ms", most)
		}
		if cell.Leader() != leader {
			t.Error("a slow disk cost the leadership")
		}
		cell.SlowDisk(cell.Index(leader), 0)

		const rounds = 20
		acked := make([]string, 3) // by node: the last content that was acknowledged there
		var mu sync.Mutex
		var longest time.Duration // of a write through a node whose disk is well
		for round := range rounds {
			leader := cell.Leader()
			hung := cell.Index(leader)
			cell.SlowDisk(hung, 6*time.Second) // the write that comes next, and what waits for it
			start := time.Now()
			var wg sync.WaitGroup
			for i := range 3 {
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
					defer cancel()
					text := fmt.Sprint(round)
					if _, err := cell.Node(i).Set(ctx, fmt.Sprint("/acked/", i), []byte(text)); err != nil {
						t.Errorf("round %d, node %d: %v", round, i, err)
						return
					}
					acked[i] = text
					if i != hung {
						mu.Lock()
						defer mu.Unlock()
						longest = max(longest, time.Since(start))
					}
				})
			}
			time.Sleep(50 * time.Millisecond)
			cell.SlowDisk(hung, 0)
			wg.Wait()
			if now := cell.Leader(); now == leader {
				t.Errorf("round %d: the leader is still the one whose disk hangs", round)
			}
			time.Sleep(10 * time.Second) // the write that hung has returned
			for i, want := range acked {
				e, err := cell.Node((i+round)%3).Get(t.Context(), fmt.Sprint("/acked/", i))
				if err != nil || string(e.Data) != want {
					t.Errorf("round %d: /acked/%d is %q, %v, and %q was acknowledged", round, i, e.Data, err, want)
				}
			}
		}
		t.Logf("%d leaders' disks hung: writes through the others took up to %v", rounds, longest)
		if longest > 4*time.Second {
			t.Errorf("a write waited %v for another leader", longest)
		}
		for i, l := range locks {
			if l.GoneReason() != nil {
				t.Errorf("lock %d: %v", i, l.GoneReason())
			}
		}
	})
}
