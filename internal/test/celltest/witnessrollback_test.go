package celltest

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// standbyRegister is a witness store with a synchronous standby. While the standby is cut off, the
// store shows each write and confirms none.
type standbyRegister struct {
	register
	cutOff  atomic.Bool
	standby []byte // the standby's value since it was cut off
}

func (r *standbyRegister) Swap(ctx context.Context, version string, value []byte) error {
	wasCutOff := r.cutOff.Load()
	if err := r.register.Swap(ctx, version, value); err != nil {
		return err
	}
	if wasCutOff || r.cutOff.Load() {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (r *standbyRegister) cutOffStandby() {
	r.cutOff.Store(true)
	r.standby = r.current()
}

// failOver promotes the standby, which has every confirmed write and no later one.
func (r *standbyRegister) failOver() {
	r.replace(r.standby)
	r.cutOff.Store(false)
}

// replace overwrites the value, as an operator would, and gives it a new version.
func (r *register) replace(value []byte) {
	r.change(func() { r.value, r.writes = value, r.writes+1 })
}

// inPairWithStandby runs f on two nodes whose witness has a standby, once the cell tolerates a
// failure.
func inPairWithStandby(
	t *testing.T, f func(t *testing.T, cell *chubbytest.Cell, store *standbyRegister), opts ...func(*chubby.Options),
) {
	t.Helper()
	store := &standbyRegister{register: register{takes: 5 * time.Millisecond}}
	inBubble(t, 2, func(t *testing.T, cell *chubbytest.Cell) {
		awaitTolerance(t, cell.Leader(), 5*time.Minute)
		f(t, cell, store)
	}, append(opts, func(o *chubby.Options) { o.Witness = store })...)
}

func awaitRollbackNoticed(t *testing.T, n *chubby.Node) {
	t.Helper()
	awaitStatus(t, n, time.Minute, "it notices the rollback", func(s chubby.Status) bool {
		return strings.Contains(s.Witness.Trouble, "set back")
	})
}

// A pair whose store shows writes but confirms none reports trouble and tolerates no failure, until
// the store has failed over.
func TestWitnessThatConfirmsNoWriteIsReportedUntilFailover(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inPairWithStandby(t, func(t *testing.T, cell *chubbytest.Cell, store *standbyRegister) {
		leader := cell.Leader()
		isReported := func(s chubby.Status) bool { return s.Witness.Trouble != "" && s.Tolerated == 0 }
		store.cutOffStandby()
		awaitStatus(t, leader, 12*time.Minute, "its periodic write fails", isReported)
		for range 60 {
			time.Sleep(2 * time.Second)
			if s := leader.Status(); !isReported(s) {
				t.Fatalf("tolerated %d, trouble %q; want 0 and a failed write", s.Tolerated, s.Witness.Trouble)
			}
		}

		store.failOver()
		awaitTolerance(t, leader, 5*time.Minute)
		mustSet(t, leader, "/a", "1")
		lead := cell.Index(leader)
		cell.Crash(lead)
		wantGet(t, cell.Node(1-lead), "/a", "1")
	}, slowHeartbeat)
}

// A node whose peer has crashed continues alone after a failover of the store has lost the node's
// own unconfirmed write.
func TestSurvivorContinuesAfterWitnessLosesUnconfirmedWrite(t *testing.T) {
	t.Parallel()
	for _, crashed := range []string{"follower", "leader"} {
		t.Run(crashed, func(t *testing.T) {
			inPairWithStandby(t, func(t *testing.T, cell *chubbytest.Cell, store *standbyRegister) {
				mustSet(t, cell.Leader(), "/before", "1")
				lost := cell.Index(cell.Leader())
				if crashed == "follower" {
					lost = 1 - lost
				}
				survivor := cell.Node(1 - lost)
				store.cutOffStandby()
				cell.Crash(lost)
				awaitStatus(t, survivor, time.Minute, "it reads its unconfirmed write", func(s chubby.Status) bool {
					return len(s.Witness.Holders) == 1
				})
				if _, err := survivor.Set(within(t, 5*time.Second), "/early", nil); err == nil {
					t.Fatal("the node continues alone although the store has confirmed no write")
				}

				store.failOver()
				awaitStatus(t, survivor, time.Minute, "it uses the store again", func(s chubby.Status) bool {
					return s.Witness.Trouble == "" && s.LeaderID == s.ID
				})
				mustSet(t, survivor, "/after", "1")
				wantGet(t, survivor, "/before", "1")
			})
		})
	}
}

// A node that has read that its peer continues alone does not take over after a rollback of the
// register.
func TestOutdatedNodeRefusesRolledBackWitness(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		old := p.store.current()
		p.Crash(p.other)
		mustSet(t, p.Node(p.lead), "/a", "alone")
		p.Crash(p.lead)
		p.Restart(p.other)
		outdated := p.Node(p.other)
		awaitStatus(t, outdated, time.Minute, "it reads that its peer was alone", func(s chubby.Status) bool {
			return len(s.Witness.Holders) == 1
		})

		p.store.replace(old)
		awaitRollbackNoticed(t, outdated)
		if _, err := outdated.Set(within(t, 10*time.Second), "/b", nil); err == nil {
			t.Error("a node that lacks an acknowledged write leads")
		}
	})
}

// An operator who deletes a rolled-back register before starting the peer loses no write, even if
// the peer cannot reach the running node at first.
func TestDeletingRolledBackRegisterKeepsWrites(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		survivor := p.Node(p.lead)
		for _, path := range []string{"/first", "/second"} {
			old := p.store.current()
			p.Crash(p.other)
			mustSet(t, survivor, path, "alone")
			p.store.replace(old)
			awaitRollbackNoticed(t, survivor)

			p.store.replace(nil)
			p.Partition([]int{0}, []int{1})
			p.Restart(p.other)
			time.Sleep(3 * time.Second) // long enough for the peer to win an election
			p.Heal()
			wantGet(t, p.Node(p.other), path, "alone")
			awaitTolerance(t, p.Leader(), time.Minute)
		}
	})
}
