package twins

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// Each operation on a cell ends at any supported distance as it does in a LAN, only later.
func TestLifecycle(t *testing.T) {
	for _, op := range operations {
		distances := chooseDistances(op)
		if len(distances) == 0 {
			continue
		}
		t.Run(op.name, func(t *testing.T) {
			near := playOperation(t, op, lan)
			for _, distance := range distances {
				judge(t, distance.String(), func(t *testing.T, first bool) error {
					if !first { // The twin may have been the unlucky one.
						near = playOperation(t, op, lan)
					}
					return compareOutcomes(playOperation(t, op, distance), near)
				})
			}
		})
	}
}

func chooseDistances(op operation) []time.Duration {
	if *seedsFlag == 0 {
		return fixedDistances[op.name]
	}
	limit := maxWithLongTimeouts
	if op.name == closeAllVoters {
		limit = maxWithDefaults
	}
	distances := drawEach(op.name, func(random *rand.Rand) time.Duration { return drawDistance(random, limit) })
	slices.Sort(distances)
	return slices.Compact(distances)
}

// An outcome is what an operation has noted, and how the members see the cell afterwards.
type outcome struct {
	notes []string
	views []view // without duplicates
}

func (o outcome) String() string { return fmt.Sprintf("%v %+v", o.notes, o.views) }

// A view is how one member sees the cell.
type view struct {
	ready, sameCell, hasKey bool
	members, voters         int
	locks, expiredSessions  int
}

func compareOutcomes(far, near outcome) error {
	// A cell that is lost at any distance would equal its twin.
	if len(near.views) != 1 || !near.views[0].hasKey {
		return fmt.Errorf("in a LAN, the members disagree or have lost the key: %v", near)
	}
	if !slices.Equal(far.notes, near.notes) || !slices.Equal(far.views, near.views) {
		return fmt.Errorf("the outcomes differ:\nfar:  %v\nnear: %v", far, near)
	}
	return nil
}

// playOperation starts a cell, applies the operation, and lets the cell settle.
func playOperation(t *testing.T, op operation, distance time.Duration) (o outcome) {
	synctest.Test(t, func(t *testing.T) {
		c := startCell(t, op.setup, distance)
		began := time.Now()
		op.apply(c)
		took := time.Since(began)
		time.Sleep(40*time.Second + c.lease) // until sessions have expired, and lost members are removed
		o = outcome{c.notes, c.collectViews()}
		t.Logf("at %v, the operation took %.1f s: %v", distance, took.Seconds(), o)
	})
	return o
}

func (c *cell) collectViews() (views []view) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
	defer cancel()
	for _, n := range slices.Concat(c.Nodes(), c.unlisted) {
		_, err := n.Get(ctx, key)
		s := n.Status()
		v := view{
			ready: s.Ready, sameCell: s.CellID == c.id, hasKey: err == nil,
			members: len(s.Members), voters: countVoters(s), locks: s.Locks, expiredSessions: s.Expired,
		}
		if !slices.Contains(views, v) {
			views = append(views, v)
		}
	}
	return views
}

func countVoters(s chubby.Status) (voters int) {
	for _, m := range s.Members {
		if m.Voter {
			voters++
		}
	}
	return voters
}
