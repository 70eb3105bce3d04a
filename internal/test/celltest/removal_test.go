package celltest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// RemoveMember refuses a voter that the quorum needs because another voter has only just stopped.
func TestRemovalIsRefusedJustAfterVoterStops(t *testing.T) {
	t.Parallel()
	for _, gap := range []time.Duration{time.Millisecond, 500 * time.Millisecond, 1100 * time.Millisecond} {
		t.Run(fmt.Sprint(gap), func(t *testing.T) {
			inIdleAndBusyCell(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				rest := others(3, cell.Index(leader))
				awaitTolerance(t, leader, time.Minute)
				cell.Stop(rest[0])
				time.Sleep(gap)
				err := leader.RemoveMember(within(t, 10*time.Second), fmt.Sprint("n", rest[1]))
				if !errors.Is(err, chubby.ErrNoQuorum) || errors.Is(err, chubby.ErrUncertain) {
					t.Errorf("got %v, want a certain ErrNoQuorum", err)
				}
				mustSet(t, leader, "/a", "")
			})
		})
	}
}

// RemoveMember refuses a needed voter and removes a dead voter without waiting for the dead voter.
func TestRemovalBesideDeadVoterIsQuick(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		rest := others(3, cell.Index(leader))
		cell.Crash(rest[0])
		time.Sleep(3 * time.Second)
		ctx := within(t, 500*time.Millisecond)
		if err := leader.RemoveMember(ctx, fmt.Sprint("n", rest[1])); !errors.Is(err, chubby.ErrNoQuorum) {
			t.Errorf("got %v, want ErrNoQuorum", err)
		}
		if err := leader.RemoveMember(ctx, fmt.Sprint("n", rest[0])); err != nil {
			t.Error(err)
		}
	})
}

// A cell without disks removes a killed voter so soon that it survives a second kill 20 ms later.
func TestRemovalWithoutDisksPrecedesNextKill(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for phase := range time.Duration(4) {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			cell.Leader()
			cell.Delay(time.Millisecond, time.Millisecond)
			time.Sleep(8*time.Second + phase*37*time.Millisecond) // The replicas pass their trial.
			leader := cell.Leader()
			for _, i := range others(3, cell.Index(leader)) {
				cell.Kill(i)
				time.Sleep(20 * time.Millisecond)
			}
			if _, err := leader.Set(within(t, 5*time.Second), "/a", nil); err != nil {
				t.Error(err)
			}
		}, expectThree, func(o *chubby.Options) { o.ReleaseOnCrash = true })
	}
}

// The Raft leader does not spin after the removal of a frozen member whose connection is full.
func TestRemovalOfFrozenMemberLeavesNothingSpinning(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		frozen := others(3, cell.Index(leader))[0]
		time.Sleep(time.Second) // Raft opens its pipelines.
		cell.Pause(frozen)
		defer cell.Resume(frozen)
		for range 20 {
			mustSet(t, leader, "/large", string(make([]byte, 200<<10)))
		}
		if err := leader.RemoveMember(within(t, time.Minute), fmt.Sprint("n", frozen)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // A spinning goroutine stops virtual time, so the test would time out.
		mustSet(t, leader, "/a", "")
	})
}
