package chubbycmd

// The robot's diagnosis: it reads doctor and the nodes' last log lines, and picks a step. It matches
// phrases, so a change of the advice may need a change here. disastersteps_test.go has the long steps.

import (
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// source is where an operator takes the advice from.
type source string

const (
	byDoctor  source = "doctor"  // only what chubby prints
	byRunbook source = "runbook" // "Lost for good" in place of the recovery that doctor prints
	byBoth    source = "both"    // what chubby prints, and the runbook when that has nothing more to say
)

// robot is an operator who does what chubby prints, or what the runbook says, and nothing else. It
// knows which disks and machines are lost, but not which writes are on which disk.
type robot struct {
	*world
	runbook   string
	disksPage string
	copies    map[*machine]string // the directories that it has copied after a rollback
	source    source
	idle      int      // for how many rounds there was nothing to do
	route     []string // the drastic steps that it took
}

func (r *robot) took(step string) {
	if !slices.Contains(r.route, step) {
		r.route = append(r.route, step)
	}
}

// work runs doctor and follows its first feasible advice, until the cell is healthy.
func (r *robot) work() {
	cells := max(r.checkGrants(), 1) // the disaster itself may have made a second cell
	if r.stranded != nil {
		r.recover([]string{"recover", r.stranded.opts.Dir})
	}
	for range 30 {
		if r.checkGrants() > cells {
			r.fault("the advice made a second cell")
		}
		_, out, _ := r.run("doctor", "--json")
		var report health.Report
		r.must(json.Unmarshal([]byte(out), &report))
		r.say("doctor: %s %s", report.State, report.Summary)
		r.rollback.shown = r.rollback.shown || signOfRollback.MatchString(out)
		if r.followRollbackSteps(out) {
			continue
		}
		acted := false
		for _, f := range report.Findings {
			if !f.Advice && !acted {
				r.say("  %s: %s -> %s %s", f.Kind, f.Text, f.Cure, strings.Join(f.Type, " ; "))
				acted = r.follow(f, report)
			}
		}
		// The operator also starts machines that the cell does not miss, and waits for a repair of the network.
		if report.OK() && !r.start(r.machines) && !r.readLogs(report) && r.healIn == 0 {
			return
		}
		if r.idle++; acted || report.OK() || r.healIn > 0 {
			r.idle = 0
		}
		if r.idle == 3 && !r.consultRunbook(report) || r.idle > 5 {
			break
		}
		r.wait([]time.Duration{6 * time.Second, 15 * time.Second}[min(r.idle, 1)])
	}
	r.fault("the advice ends")
}

var machineName = regexp.MustCompile(`\bn\d\b`)

// named returns the machines that the first match of pattern names.
func (r *robot) named(text, pattern string) (all []*machine) {
	for _, id := range machineName.FindAllString(regexp.MustCompile(pattern).FindString(text), -1) {
		if m := r.find(id); !slices.Contains(all, m) {
			all = append(all, m)
		}
	}
	return all
}

// start starts those machines that still have their data, and have not failed with it before.
func (r *robot) start(machines []*machine) (acted bool) {
	for _, m := range machines {
		if m.node == nil && !m.retired && m.exitErr == nil && (m.hasData || r.diskless) {
			r.say("starts %s", m.id)
			r.world.start(m)
			acted = true
		}
	}
	return acted
}

func (r *robot) stopAll() {
	for _, m := range r.machines {
		r.stop(m, false)
	}
}

// startEmpty deletes a machine's directory, unless the advice is to move it aside, and starts the node.
// If the advice says so, it first makes the node's settings lead to the cell.
func (r *robot) startEmpty(m *machine, advice string) {
	r.say("starts %s with an empty directory", m.id)
	if strings.Contains(advice, " aside") {
		r.moveAside(m)
	}
	r.wipe(m)
	m.full.Store(false)
	if all := r.leaders(); len(all) > 0 && strings.Contains(advice, "a running member") && !r.leadsToMember(m) {
		r.took("set Join")
		m.opts.Peers, m.opts.Join = nil, []string{all[len(all)-1].addr()}
	}
	r.world.start(m)
}

// leadsToMember reports whether the Peers or Join of m has the address of a running member.
func (r *robot) leadsToMember(m *machine) bool {
	return slices.ContainsFunc(r.machines, func(other *machine) bool {
		return other.node != nil && other.node.Status().CellID != "" &&
			(m.opts.Peers[other.id] != "" || slices.Contains(m.opts.Join, other.addr()))
	})
}

// giveUpDirectory also matches the advice to remove a directory, so that such advice does its harm.
var giveUpDirectory = regexp.MustCompile(`(remove|delete) (the|its) directory|move (the|its) directory aside`)

func hasQuorum(report health.Report) bool {
	return report.State == health.Healthy || report.State == health.Degraded || report.State == health.Refusing
}

// readLogs follows the last log line of each node that refuses its directory. Like a person in a hurry,
// the robot heeds a condition only if it comes before the advice.
func (r *robot) readLogs(report health.Report) (acted bool) {
	for _, m := range r.machines {
		if m.exitErr == nil {
			continue
		}
		parts := giveUpDirectory.Split(m.exitErr.Error(), 2)
		condition, applies := parts[0], len(parts) == 2
		if strings.Contains(condition, "if the cell works") || strings.Contains(condition, "have a quorum") {
			applies = applies && hasQuorum(report)
		}
		if applies && strings.Contains(condition, "and your keys") && !slices.ContainsFunc(r.leaders(), r.hasKeys) {
			return r.recoverNewest() // the cell is lost, and the line says to try Recover before a backup
		}
		if applies {
			r.took("follow the log")
			r.startEmpty(m, m.exitErr.Error())
			acted = true
		}
	}
	return acted
}

// correctPeers follows the advice for an empty node that waits for its Peers beside a working cell.
func (r *robot) correctPeers(f health.Finding) bool {
	m, leader := r.named(f.Text, `.*`)[0], r.named(f.Cure, `Join set to \S* and without Peers`)
	waitsForAddresses := strings.Contains(f.Text, "obsolete addresses") || strings.Contains(f.Text, "all of Peers must be up") ||
		strings.Contains(f.Text, "knows a cell at its address") && strings.Contains(f.Text, ": peer ") // the peers that do not respond follow
	if len(leader) == 0 || !waitsForAddresses {
		return false
	}
	r.took("correct Peers")
	m.opts.Peers, m.opts.Join = nil, []string{leader[0].addr()}
	r.stop(m, false)
	r.world.start(m)
	return true
}

// areMostVotersLost is the condition of every last resort. As the runbook says, the robot checks whether
// the missing members are really down, so a voter behind a partition does not count as lost.
func (r *robot) areMostVotersLost(report health.Report) bool {
	var listed []string
	for _, m := range report.Members {
		if m.Voter {
			listed = append(listed, m.ID)
		}
	}
	return slices.ContainsFunc([][]string{listed, r.voters}, func(voters []string) bool {
		usable := 0
		for _, id := range voters {
			if m := r.find(id); m.hasData && !m.oldEpoch && m.exitErr == nil {
				usable++
			}
		}
		return len(voters) > 0 && usable <= len(voters)/2
	})
}

// splitLine returns the arguments of a printed command, from the subcommand on.
func splitLine(line string) []string {
	all := strings.Fields(strings.ReplaceAll(line, "'", ""))
	return all[max(0, slices.IndexFunc(all, func(word string) bool { return findCommand(word) != nil })):]
}

// follow carries out a finding's remedy, as far as its conditions hold.
func (r *robot) follow(f health.Finding, report health.Report) (acted bool) {
	switch f.Kind {
	case health.LostQuorum:
		return r.regainQuorum(f, report)
	case health.Unanswered:
		machines := r.named(f.Text, `.*`)
		if r.start(machines) || r.readLogs(report) {
			return true
		}
		for _, m := range machines { // a machine that is no member is replaced once the cell works
			if m.node == nil && !m.hasData && len(r.leaders()) > 0 {
				r.startEmpty(m, "")
				acted = true
			}
		}
	case health.Silent, health.LostDisk:
		return r.replaceMember(f, report)
	case health.Fresh:
		if strings.Contains(f.Cure, "restore a backup") && len(r.survivors()) == 0 {
			return r.restore(r.root + "/backup")
		}
		return strings.HasPrefix(f.Cure, "start ") && r.start(r.machines) || r.correctPeers(f)
	case health.TwoCells:
		return !r.diskless && r.keepOneCell(f)
	case health.Twin:
		if m := r.named(f.Cure, `^on \S*`)[0]; m.opts.ID != m.id {
			r.took("rename the clone")
			m.opts.ID = m.id
			r.startEmpty(m, f.Cure)
			r.wait(5 * time.Minute) // the finding stays that long
			return true
		}
	case health.Missing:
		return r.start(r.machines)
	case health.Refused, health.LittleDisk:
		for _, m := range r.machines {
			acted = m.full.Swap(false) || acted
		}
	case health.Witness:
		if strings.Contains(f.Cure, "delete the register's value") {
			r.took("delete the register")
			r.stopAll()
			r.emptyRegister()
			for _, m := range r.machines {
				r.world.start(m)
			}
			return true
		}
	}
	return acted
}

// regainQuorum follows the finding about a cell without a Raft leader.
func (r *robot) regainQuorum(f health.Finding, report health.Report) bool {
	switch {
	case r.diskless:
		return r.start(r.machines)
	case strings.HasPrefix(f.Cure, "wait") && r.idle == 0:
		return false
	case strings.Contains(f.Cure, "start every member") && r.start(r.machines),
		r.start(r.named(f.Cure, `^start [^.]*`)), r.readLogs(report):
		return true
	case !strings.Contains(f.Cure, "last resort") || !r.areMostVotersLost(report):
		return false
	case r.source == byRunbook:
		return r.followLostForGood(report)
	}
	for _, m := range r.named(f.Cure, `stop n\d((, | and )n\d)*`) {
		r.stop(m, false)
	}
	if strings.Contains(f.Cure, "any other node") {
		r.stopAll()
	}
	switch {
	case len(f.Type) > 0 && strings.Contains(f.Type[0], "--dry-run"):
		if code, _, _ := r.run(splitLine(f.Type[0])...); code == exitUsage {
			r.fault("a printed command is invalid")
		}
		return r.recoverNewest()
	case strings.Contains(f.Cure, "--dry-run") && len(r.survivors()) > len(f.Type):
		return r.recoverNewest()
	case len(f.Type) > 0:
		return r.recover(splitLine(f.Type[0]))
	}
	return strings.Contains(f.Cure, "restore a backup") && r.restore(r.root+"/backup")
}

// replaceMember follows the finding about a member that is down, or whose disk was rolled back.
func (r *robot) replaceMember(f health.Finding, report health.Report) bool {
	m := r.named(f.Text, `.*`)[0]
	switch {
	case r.start([]*machine{m}), r.correctPeers(f):
		return true
	case len(f.Type) == 0, f.Kind == health.Silent && m.hasData && m.exitErr == nil,
		strings.Contains(f.Cure, "have a quorum") && !hasQuorum(report):
		return false
	case m.node == nil || m.hasData:
		r.startEmpty(m, f.Cure)
		return true // and look again
	}
	r.took("replace")
	args := splitLine(f.Type[0])
	if r.isInterrupted("replace") {
		r.runFor(time.Duration(r.rng.IntN(150))*time.Millisecond, args...)
	}
	code, _, errs := r.run(args...)
	if strings.Contains(errs, "members answered") && r.source != byDoctor && len(r.leaders()) > 0 {
		r.took("name only the Raft leader") // "One member with a disk"
		code, _, _ = r.run(append(args, "--addrs", r.leaders()[0].addr())...)
	}
	return code == exitDone
}

// survivors returns the machines whose disks have data.
func (r *robot) survivors() []*machine {
	return slices.DeleteFunc(slices.Clone(r.machines), func(m *machine) bool {
		return !m.hasData || m.opts.Dir == "" || errors.Is(m.exitErr, chubby.ErrRemoved)
	})
}

// consultRunbook is for a cell about which doctor has nothing more to say.
func (r *robot) consultRunbook(report health.Report) bool {
	switch {
	case r.diskless:
		return true
	case r.source == byDoctor:
		return false
	case len(r.leaders()) > 0 && !r.hasKeys(r.leaders()[0]): // "Two cells, or a new cell"
		return r.followLostForGood(report)
	case len(r.leaders()) > 0:
		return r.readLogs(report)
	}
	return r.areMostVotersLost(report) && r.followLostForGood(report)
}
