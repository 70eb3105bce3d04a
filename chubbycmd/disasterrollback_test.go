package chubbycmd

// Rolled-back disks: which losses they excuse, and the robot's steps from docs/disks.md.

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	rollbackHeading  = "Never roll back or copy a directory"
	stepUndoRollback = "recover after a rollback"
)

// signOfRollback matches the diagnoses and not their advice, so that bad advice cannot excuse itself.
var signOfRollback = regexp.MustCompile(`an older copy|has lost entries that had been acknowledged`)

// rollbackFacts describes the disks that went back to an earlier copy from the same epoch.
type rollbackFacts struct {
	happened     bool   // a node has started with such a disk
	shown        bool   // a node's error or a command's output has shown a rollback
	reported     bool   // the person who reverted the machine has told the operator
	spoiledEpoch uint64 // the epoch in which a fencing token went back; 0 if there is none
}

func (w *world) hasSpoiledEpoch() bool { return w.rollback.spoiledEpoch == w.token.Epoch }

// reportLoss records a lost write or a fencing token that went back. It skips the test instead if no
// advice could have undone a rollback, because chubby merges no directories and detects only some rollbacks.
func (w *world) reportLoss(text string) {
	hasAllWrites := func(m *machine) bool { return maps.Equal(m.stock, w.surviving) }
	switch {
	case !w.rollback.happened || len(w.faults) > 0:
	case !slices.ContainsFunc(w.machines, hasAllWrites):
		w.t.Skipf("%s after a rollback, and no single directory had all writes", text)
	case !w.rollback.shown && !w.rollback.reported:
		w.t.Skipf("%s after a rollback that nothing has shown", text)
	}
	w.fault(text)
}

// followRollbackSteps takes the next of those steps, once doctor, a node's error or a person has led to
// them. It leaves the replacement of the reverted member to doctor's findings.
func (r *robot) followRollbackSteps(doctor string) (acted bool) {
	if r.copies != nil {
		return r.healIn == 0 && !slices.Contains(r.route, stepUndoRollback) && r.undoRollback()
	}
	namesSteps := func(m *machine) bool { return m.exitedWith(rollbackHeading) }
	if !r.rollback.reported && !strings.Contains(doctor, rollbackHeading) && !slices.ContainsFunc(r.machines, namesSteps) {
		return false
	}
	r.took("contain a rollback")
	r.copies = map[*machine]string{}
	for _, m := range r.survivors() {
		if m.rolledBack {
			r.stop(m, false)
			m.exitErr = errors.New("the operator keeps the reverted node stopped")
		} else if m.node == nil && strings.Contains(r.disksPage, "Copy the directory of every other stopped member") {
			r.copies[m] = m.opts.Dir + ".copy"
			r.must(os.CopyFS(r.copies[m], os.DirFS(m.opts.Dir)))
		}
	}
	r.start(r.machines)
	r.wait(15 * time.Second)
	return true
}

func (m *machine) exitedWith(text string) bool { return strings.Contains(fmt.Sprint(m.exitErr), text) }

// undoRollback recovers from the directory that the last step names, if the rollback has done harm.
func (r *robot) undoRollback() bool {
	lost := map[*machine]string{}
	for _, m := range r.machines {
		if m.exitedWith("counts as lost") {
			lost[m] = m.opts.Dir
		}
	}
	leaders := r.leaders()
	lacksWrites := len(leaders) > 0 && len(r.keysOf(leaders[0].node)) < len(r.surviving)
	if len(lost) == 0 && !lacksWrites && !r.hasSpoiledEpoch() {
		return false
	}
	r.took(stepUndoRollback)
	r.stopAll()
	if m := r.findNewest(lost); m != nil {
		return r.recover([]string{"recover", m.opts.Dir})
	}
	if m := r.findNewest(r.copies); m != nil && lacksWrites {
		r.moveAside(m)
		r.must(os.Rename(r.copies[m], m.opts.Dir))
		return r.recover([]string{"recover", m.opts.Dir})
	}
	return r.recoverNewest()
}
