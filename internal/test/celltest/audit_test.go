package celltest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// nextMark makes the log longer until all running nodes have passed the next index at which states
// are compared, and gives it. Errors are the cell's end, which the tests look at.
func nextMark(t *testing.T, cell *chubbytest.Cell) uint64 {
	t.Helper()
	mark := (cell.Leader().Status().AppliedIndex/1000 + 1) * 1000
	var wg sync.WaitGroup
	for i, n := range cell.Nodes() {
		wg.Go(func() {
			for n.Status().AppliedIndex <= mark {
				if _, err := n.Set(t.Context(), fmt.Sprintf("/fill/%d", i), []byte("x")); err != nil {
					return
				}
			}
		})
	}
	wg.Wait()
	return mark
}

// diverge makes nodes remember another number than the others, and lets a command meet it.
func diverge(t *testing.T, cell *chubbytest.Cell, nodes ...int) {
	t.Helper()
	mustSet(t, cell.Leader(), "/n", "100")
	time.Sleep(time.Second) // everybody has it
	for _, i := range nodes {
		flipBit(cell.Node(i), "/n")
	}
	if _, err := cell.Leader().Add(within(t, time.Minute), "/n", 1, 1000); err != nil && !errors.Is(err, chubby.ErrNotNumber) {
		t.Fatal(err)
	}
}

// wantDiverged waits until a node has stopped because its state was another, and tells the cell
// under test that this is right.
func wantDiverged(t *testing.T, cell *chubbytest.Cell, i int, mark uint64, cure string) {
	t.Helper()
	n := cell.Node(i)
	select {
	case <-n.Done():
	case <-time.After(time.Minute):
		t.Fatalf("node %d goes on with another state: %+v", i, n.Status())
	}
	if err := n.Err(); !errors.Is(err, chubby.ErrCorrupt) || !strings.Contains(err.Error(), fmt.Sprintf("at index %d its hash is ", mark)) || !strings.Contains(err.Error(), cure) {
		t.Errorf("node %d stopped with: %v", i, err)
	}
	cell.Break(i, n.Err())
}

// wantAgreed waits until all running nodes are known to have had the same state at mark or later.
func wantAgreed(t *testing.T, cell *chubbytest.Cell, mark uint64) {
	t.Helper()
	for _, n := range cell.Nodes() {
		for deadline := time.Now().Add(time.Minute); n.Err() == nil && n.Status().AgreedIndex < mark; time.Sleep(100 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("not compared at %d: %+v", mark, n.Status())
			}
		}
	}
}

const (
	cureJoin    = "let the node rejoin as a new member"
	cureRecover = "Recover the directory of the member that is right"
)

// One follower of three has another state. It stops, the others go on, and it comes back as a new
// member.
func TestAuditFollower(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		wantAgreed(t, cell, nextMark(t, cell))
		i := others(3, cell.Index(cell.Leader()))[0]
		diverge(t, cell, i)
		mark := nextMark(t, cell)
		wantDiverged(t, cell, i, mark, cureJoin)
		cell.Stop(i)
		wantAgreed(t, cell, mark)
		wantGet(t, cell.Leader(), "/n", "101")

		if err := cell.Leader().RemoveMember(within(t, time.Minute), fmt.Sprintf("n%d", i)); err != nil {
			t.Fatal(err)
		}
		cell.Wipe(i, true)
		cell.Restart(i)
		if err := cell.Node(i).WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		wantAgreed(t, cell, mark) // by the mark in the snapshot that it got
	}, func(o *chubby.Options) { o.MaxLogBytes = 64 << 10 })
}

// The cell leader has another state than its followers. Somebody else leads before it stops.
func TestAuditLeader(t *testing.T) {
	t.Parallel()
	inIdleAndBusyCell(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		i := cell.Index(cell.Leader())
		diverge(t, cell, i)
		mark := nextMark(t, cell)
		n := cell.Node(i)
		for n.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		led := false
		for _, j := range others(3, i) {
			led = led || cell.Node(j).Status().Role == chubby.RoleLeader
		}
		if !led {
			t.Error("the leader stopped without handing over")
		}
		wantDiverged(t, cell, i, mark, cureJoin)
		wantGet(t, cell.Leader(), "/n", "101")
	})
}

// Nobody can tell who is right: all stop, at once if all answer.
func TestAuditSplit(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for _, nodes := range []int{2, 4} {
		t.Run(fmt.Sprintf("nodes=%d", nodes), func(t *testing.T) {
			inBubble(t, nodes, func(t *testing.T, cell *chubbytest.Cell) {
				cell.Leader()
				var half []int
				for i := range nodes / 2 {
					half = append(half, i)
				}
				diverge(t, cell, half...)
				start := time.Now()
				mark := nextMark(t, cell)
				for i := range nodes {
					wantDiverged(t, cell, i, mark, cureRecover)
				}
				if d := time.Since(start); d > 9*time.Second {
					t.Errorf("they went on for %v", d)
				}
			})
		})
	}
}

// Two of three differ while the third is down. It decides if it comes back in time; else both stop.
func TestAuditWithoutThird(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, back := range []bool{true, false} {
		t.Run(fmt.Sprintf("back=%v", back), func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				down := cell.Index(cell.Leader())
				cell.Stop(down)
				left := others(3, down)
				cell.Leader()
				diverge(t, cell, left[0])
				mark := nextMark(t, cell)
				time.Sleep(5 * time.Second)
				for _, i := range left {
					if err := cell.Node(i).Err(); err != nil {
						t.Fatalf("node %d did not wait for the third: %v", i, err)
					}
				}
				if back {
					cell.Restart(down)
					wantDiverged(t, cell, left[0], mark, cureJoin)
					wantGet(t, cell.Leader(), "/n", "101")
					return
				}
				wantDiverged(t, cell, left[0], mark, cureRecover)
				wantDiverged(t, cell, left[1], mark, cureRecover)
			})
		})
	}
}

// A nonvoter is not asked for its opinion, but must have the voters' state all the same. A voter that
// does not respond to the question stops nobody.
func TestAuditOthers(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		i := cell.Add(func(o *chubby.Options) { o.Nonvoter = true })
		if err := cell.Node(i).WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		mute := others(3, cell.Index(cell.Leader()))[0]
		forgetMarks(cell.Node(mute))
		diverge(t, cell, i)
		mark := nextMark(t, cell)
		wantDiverged(t, cell, i, mark, cureJoin)
		cell.Stop(i)
		time.Sleep(time.Minute)
		for _, i := range others(3, mute) {
			if s := cell.Node(i).Status(); s.AgreedIndex < mark || s.Role == chubby.RoleStopped {
				t.Errorf("%+v", s)
			}
		}
		if s := cell.Node(mute).Status(); s.AgreedIndex != 0 || s.Role == chubby.RoleStopped {
			t.Errorf("the voter that does not respond: %+v", s)
		}
	}, calm)
}

// Goal: members whose states are equal are never taken for different ones. Method: cells whose logs
// are cut often live through restarts, crashes, partitions, pauses, installed snapshots, new
// leaders and new members, while everybody writes; in the end all must have been compared. A node
// that stopped by itself fails the test.
func TestAuditSchedules(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	first, total, entries := max(*histSeed, 1), uint64(1), uint64(3000)
	if *long {
		total, entries = 200, 10_000
	}
	for seed := first; seed < first+total; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) { auditSchedule(t, cell, seed, entries) },
				func(o *chubby.Options) { o.MaxLogBytes = 64 << 10 })
		})
	}
}

func auditSchedule(t *testing.T, cell *chubbytest.Cell, seed, entries uint64) {
	rng := rand.New(rand.NewPCG(seed, 0))
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for i := range 3 {
		wg.Go(func() {
			for seq := 0; ctx.Err() == nil; seq++ {
				// Errors are those of nodes that stop, and of calls that meet nobody.
				bounded, cancel := context.WithTimeout(ctx, time.Second)
				if _, err := cell.Node(i).Set(bounded, fmt.Sprintf("/%d/%d", i, seq%100), make([]byte, seq%300)); err != nil {
					time.Sleep(time.Second)
				}
				cancel()
				time.Sleep(30 * time.Millisecond)
			}
		})
	}
	more := 0 // a member beside the first three, 0 = none
	for cell.Leader().Status().AppliedIndex < entries {
		i, d := rng.IntN(3), time.Duration(rng.IntN(3000))*time.Millisecond
		id := fmt.Sprintf("n%d", more)
		switch rng.IntN(8) {
		case 0:
			cell.Restart(i)
		case 1:
			cell.Crash(i)
			time.Sleep(d)
			cell.Restart(i)
		case 2:
			cell.Pause(i)
			time.Sleep(d)
			cell.Resume(i)
		case 3:
			cell.Partition([]int{i})
			time.Sleep(d)
			cell.Heal()
		case 4:
			_ = cell.Leader().TransferLeadership(within(t, time.Second), fmt.Sprintf("n%d", i))
		case 5:
			_ = cell.Node(i).Snapshot(within(t, time.Minute))
		case 6:
			if more > 0 {
				cell.Restart(more)
				break
			}
			learner := rng.IntN(2) == 0
			more = cell.Add(func(o *chubby.Options) { o.Nonvoter = learner })
			if err := cell.Node(more).WaitReady(within(t, time.Minute)); err != nil {
				t.Fatal(err)
			}
		case 7:
			if more == 0 {
				break
			}
			if err := cell.Leader().RemoveMember(within(t, time.Minute), id); err != nil && !errors.Is(err, chubby.ErrUncertain) && !errors.Is(err, chubby.ErrConflict) {
				t.Fatalf("remove %s: %v", id, err)
			} else if err == nil {
				cell.Stop(more)
				more = 0
			}
		}
		time.Sleep(d / 4)
	}
	cancel()
	wg.Wait()
	wantAgreed(t, cell, nextMark(t, cell))
}
