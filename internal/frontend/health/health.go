// Package health judges a cell by the answers of its members: how healthy it is, what is wrong, and which command fixes that.
//
// The package is pure. [Judge] takes the answers and the caller's clock, and returns a [Report], which the chubby command and package
// chubbyhttp show. Answers are not trusted: any answer gives a report, and its text is escaped.
//
// survey.go works out which cell is meant and the condition of each member, findings.go finds the problems, and page.go formats the
// report.
package health

import (
	"errors"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state/level"
)

// View says who looks.
type View struct {
	Self    string           // ID of the node that shows the page; "" = a command, which is no member
	Now     time.Time        // by the caller's clock
	Command string           // how cures call the command, with the flags that find the cell, as Quote gives them; "" = "chubby"
	Checks  map[string]error // by ID, what Client.CheckMember said; nil = nobody asked
	Unnamed bool             // the settings name no cell, so that commands look for another one than this
}

// State is how a cell is, in words to be read from afar.
type State string

// The states, from good to bad.
const (
	Healthy     State = "HEALTHY"
	Degraded    State = "DEGRADED"      // it works, and something should be done
	Refusing    State = "REFUSES CALLS" // a limit is reached: what the cell refuses is in the summary
	Partial     State = "PARTLY SEEN"   // it works for the one who answered; nobody else was reached
	Waiting     State = "NOT FOUNDED"   // the nodes that answer are in no cell yet
	NoLeader    State = "NO LEADER"     // a majority answers and has not elected anybody
	NoMajority  State = "NO MAJORITY"   // nothing can be written until more voters run
	Unreachable State = "UNREACHABLE"   // nobody answers
)

// Report is what Judge finds.
type Report struct {
	State    State     `json:"state"`
	Cell     string    `json:"cell,omitempty"` // its name; "" = nobody told it
	Summary  string    `json:"summary"`        // one line
	Next     string    `json:"next,omitempty"` // what to do first: a command where one helps; "" = nothing
	Findings []Finding `json:"findings"`       // the most urgent first
	Members  []Member  `json:"members"`        // in the order of their IDs

	lines   []Line // the rest of the page
	command string // View.Command
}

// Kind tells findings apart. The order is that in which they are looked for and shown.
type Kind string

// What can be found.
const (
	Unanswered  Kind = "address"     // an address leads to no node of the cell
	TwoCells    Kind = "two cells"   // the addresses lead to several
	LostQuorum  Kind = "no majority" // too few voters answer, or they elect nobody
	Refused     Kind = "refused"     // the cell refuses calls
	LostDisk    Kind = "lost disk"   // a member came back with an older copy of its disk
	Twin        Kind = "runs twice"  // two processes have copies of a member's directory
	Silent      Kind = "silent"      // a member does not answer
	Fresh       Kind = "fresh node"  // a node waits to be taken in
	Unready     Kind = "not ready"   // a member has yet to catch up, or to get its vote
	Witness     Kind = "witness"     // the one of a cell of two nodes does not help, or only one of them has everything
	Spare       Kind = "voters"      // their number bears no failure, or no more than a smaller one
	Elections   Kind = "elections"   // the leader changes too often
	LittleDisk  Kind = "little disk" //
	SlowDisk    Kind = "slow disk"   //
	Certificate Kind = "certificate" // it ends soon
	Clocks      Kind = "clocks"      // they differ
	Releases    Kind = "releases"    // they differ, or options do
	Unnamed     Kind = "cell name"   // the settings do not have it
	Uncovered   Kind = "crash"       // a process with ReleaseOnCrash has no lifeline
	Founders    Kind = "join only"   // members could found a cell anew
	OtherState  Kind = "other state" // a member has not the state that it should have
)

// Finding is something that somebody should know.
type Finding struct {
	Kind   Kind     `json:"kind"`
	Advice bool     `json:"advice,omitempty"` // nothing is wrong yet
	Text   string   `json:"text"`             // what is so
	Cure   string   `json:"cure"`             // what to do, in words
	Type   []string `json:"type,omitempty"`   // commands that do it, in their order

	quiet bool // it is nothing new: the page does not count it

	last bool // Type gives up what a member has, and is for the day when the first sentence of Cure cannot be followed
}

// Member is one of the cell's, as far as the answers tell.
type Member struct {
	ID      string `json:"id"`
	Addr    string `json:"addr"`
	Voter   bool   `json:"voter"`
	Leader  bool   `json:"leader"`
	Answers bool   `json:"answers"`          // to us, or to the leader
	Silent  string `json:"silent,omitempty"` // for how long the leader has not heard from it
	Behind  uint64 `json:"behind"`           // entries of the log that it lacks
	Note    string `json:"note,omitempty"`   // as on the page
}

// OK reports whether nothing needs to be done. Advice does not count.
func (r Report) OK() bool { return r.State == Healthy }

// Judge says how the cell is to which most of the answers lead. They may come in any order, from members of several cells, and from one
// member by several addresses.
func Judge(answers []chubby.Probed, v View) Report {
	if v.Command == "" {
		v.Command = "chubby"
	}
	s := look(answers, v)
	r := Report{Cell: s.name, Findings: s.findings(), command: v.Command}
	r.State, r.Summary = s.state(r.Findings)
	if len(r.Findings) > 0 && !r.Findings[0].Advice {
		r.Next = r.Findings[0].next()
	}
	for _, m := range s.members {
		r.Members = append(r.Members, m.Member)
	}
	r.lines = s.lines()
	return r
}

// next is what a line has room for. To give up data is never the first thing to do.
func (f Finding) next() string {
	if len(f.Type) > 0 && !f.last {
		return f.Type[0]
	}
	first, _, _ := strings.Cut(f.Cure, ". ")
	return first
}

// Lasting reports whether a node that stopped by this fault would stop again, and so whether starting it again is of no use.
func Lasting(err error) bool {
	if errors.As(err, new(fault.Passing)) {
		return false
	}
	for _, cause := range []error{chubby.ErrRemoved, chubby.ErrCorrupt, chubby.ErrWrongCell, level.ErrRelease} {
		if errors.Is(err, cause) {
			return true
		}
	}
	return false
}
