package world

import (
	"fmt"
	"maps"
	"slices"
)

// Step is a part of a play that can fail.
type Step string

// The steps of a play.
const (
	Form    Step = "form"    // the members bootstrap a cell
	Setup   Step = "setup"   // the remote client connects, and the holders take their locks
	Idle    Step = "idle"    // an idle cell keeps its Raft leader when a packet is lost
	Job     Step = "job"     // the writers write all values
	CatchUp Step = "catchup" // the restarted Victim becomes ready
	Relapse Step = "relapse" // a remote client writes just after a Hole has returned
	Holder  Step = "holder"  // each holder still has its lock at the end

	Get     Step = "get"
	Set     Step = "set" // of a value that needs more than one packet
	Lock    Step = "lock"
	Session Step = "session"
	Watch   Step = "watch"

	AllProbes Step = "all" // only for World.Probe
)

// Probes returns the calls that are repeated beside the job. Some worlds have only one, because a call
// that times out moves a remote client to another member, and so can rescue a call that is stuck.
func (w World) Probes() []Step {
	if w.Probe == AllProbes {
		return []Step{Get, Set, Lock, Session, Watch}
	}
	return []Step{w.Probe}
}

// Figure names a measurement.
type Figure string

// The figures that are not times.
const (
	Elections Figure = "elections" // Raft terms during the job
	Errors    Figure = "errors"    // calls that failed and were repeated
	Jeopardy  Figure = "jeopardy"  // holders that had to stop their work
	Megabytes Figure = "MB"        // traffic during the job
	Written   Figure = "written"   // values, including those after the job
)

// Longest names the seconds that the slowest call of a step took.
func (s Step) Longest() Figure { return Figure(s) }

// Mean names the seconds that a probe took on average.
func (s Step) Mean() Figure { return Figure(s + ".mean") }

// Result is the outcome of one play. A play stops when a step fails, so its figures are then incomplete.
type Result struct {
	Failed  Step // empty if the play has passed
	Figures map[Figure]float64
}

func (r Result) String() string {
	text := "passed"
	if r.Failed != "" {
		text = "failed:" + string(r.Failed)
	}
	for _, name := range slices.Sorted(maps.Keys(r.Figures)) {
		text += fmt.Sprintf(" %s=%.3g", name, r.Figures[name])
	}
	return text
}
