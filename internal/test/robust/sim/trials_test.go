package sim

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// quietly plays a trial in cells that have no other trouble, until its moment has come so many
// times.
func quietly(t *testing.T, kind Kind, times int) {
	t.Helper()
	seen := 0
	for seed := uint64(1); seen < times && seed < 20; seed++ {
		r := &run{plan: NewPlan(seed, time.Second)}
		if r.plan.Nodes != 3 { // the fewest that have a majority without one
			continue
		}
		r.plan.Faults, r.plan.Calm, r.plan.Trial.Kind = nil, 0, kind
		synctest.Test(t, r.simulate)
		for _, w := range r.judge(func(string, func(io.Writer) error) {}) {
			t.Error(w)
		}
		if t.Failed() {
			t.Fatalf("the plan was %v", r.plan)
		}
		seen += r.tally[string(kind)]
	}
	if seen < times {
		t.Errorf("its moment came %d times, want %d", seen, times)
	}
}

func TestNewVoter(t *testing.T) { quietly(t, NewVoter, 3) }
func TestRolling(t *testing.T)  { quietly(t, Rolling, 4) }
func TestLoggers(t *testing.T)  { quietly(t, Loggers, 2) }
func TestNames(t *testing.T)    { quietly(t, Names, 2) }
func TestLine(t *testing.T)     { quietly(t, Line, 2) }
func TestSilence(t *testing.T)  { quietly(t, Silence, 2) }
func TestDeploy(t *testing.T)   { quietly(t, Deploy, 2) }
func TestNarrow(t *testing.T)   { quietly(t, Narrow, 2) }
func TestSetBack(t *testing.T)  { quietly(t, SetBack, 2) }
func TestClone(t *testing.T)    { quietly(t, Clone, 2) }
func TestLoad(t *testing.T)     { quietly(t, Load, 3) }
