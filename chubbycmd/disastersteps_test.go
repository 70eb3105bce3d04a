package chubbycmd

// The robot's procedures that start a new epoch or give up a cell.

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/storage"
)

// firstKeys is how many keys the application has from the start: /w and its first three files.
const firstKeys = 4

// hasKeys reports whether the cell of a running machine has the application's keys.
func (r *robot) hasKeys(m *machine) bool {
	code, _, _ := r.run("get", "--stale", "/w/1", "--addrs", m.addr())
	return code == exitDone
}

// isInterrupted reports whether this run of a command is to be interrupted.
func (r *robot) isInterrupted(command string) bool {
	step := "interrupt " + command
	if !r.interrupts || slices.Contains(r.route, step) {
		return false
	}
	r.took(step)
	r.say("the next command is interrupted")
	return true
}

// followLostForGood follows that section of the runbook.
func (r *robot) followLostForGood(report health.Report) bool {
	r.took("runbook")
	r.stopAll()
	_, section, _ := strings.Cut(r.runbook, "## Lost for good")
	section, _, _ = strings.Cut(section, "\n## ")
	candidates := r.survivors()
	if strings.Contains(section, "--dry-run") || len(candidates) == 0 {
		return r.recoverNewest()
	}
	// Without the dry run, an operator has only the status to go by.
	behind := func(m *machine) uint64 {
		if i := slices.IndexFunc(report.Members, func(k health.Member) bool { return k.ID == m.id && k.Answers }); i >= 0 {
			return report.Members[i].Behind
		}
		return 1 << 62
	}
	m := slices.MinFunc(candidates, func(a, b *machine) int { return cmp.Compare(behind(a), behind(b)) })
	return r.recover([]string{"recover", m.opts.Dir})
}

var endOfData = regexp.MustCompile(`term (\d+), entry (\d+), .* epoch (\d+); keys: (\d+)`)

// recoverNewest compares all directories with --dry-run, and recovers the newest. It restores the backup
// if no directory has the application's keys.
func (r *robot) recoverNewest() bool {
	r.stopAll()
	dirs := map[*machine]string{}
	for _, m := range r.machines {
		dirs[m] = m.opts.Dir
	}
	best := r.findNewest(dirs)
	if best == nil {
		return r.restore(r.root + "/backup")
	}
	return r.recover([]string{"recover", best.opts.Dir})
}

// findNewest returns the machine with the newest of these directories, or nil if none has the keys.
func (r *robot) findNewest(dirs map[*machine]string) (best *machine) {
	var newest []int
	for _, m := range r.machines {
		if _, err := os.Stat(dirs[m]); err != nil {
			continue
		}
		_, out, _ := r.run("recover", dirs[m], "--dry-run")
		found := endOfData.FindStringSubmatch(out)
		if found == nil {
			continue
		}
		number := func(i int) int { n, _ := strconv.Atoi(found[i]); return n }
		if end := []int{number(3), number(1), number(2)}; number(4) >= firstKeys && slices.Compare(end, newest) > 0 {
			best, newest = m, end
		}
	}
	return best
}

// recover runs the command, follows its hints, and then the steps that it prints.
func (r *robot) recover(args []string) bool {
	r.took("recover")
	m := r.find(filepath.Base(args[1]))
	var extra []string
	for range 10 {
		code, out, errs := r.run(slices.Concat(args, extra)...)
		_, suggested, _ := strings.Cut(errs, "lost for good, run: ")
		switch {
		case code == exitDone && r.isInterrupted("recover"):
			// The process dies before it prints, or just before the one write that changes the directory.
			if r.chance(50) {
				_, before, _ := strings.Cut(out, "rm -r ")
				r.must(os.RemoveAll(m.opts.Dir))
				r.must(os.CopyFS(m.opts.Dir, os.DirFS(strings.Trim(before, "'\n"))))
			}
			r.wait(2 * time.Second)
		case code == exitDone:
			r.followNextSteps(m, out)
			return true
		case suggested != "":
			args = splitLine(suggested)
		case strings.Contains(errs, "is not one of the other members"):
			args = args[:2]
		case strings.Contains(errs, "--witness URL"):
			extra = append(extra, "--witness", r.witness)
		case strings.Contains(errs, "Add --lose-writes"):
			extra = append(extra, "--lose-writes")
		case strings.Contains(errs, "needs no recovery"):
			r.followNextSteps(m, errs)
			return true
		case strings.Contains(errs, "is in a newer epoch") && r.hasKeys(r.named(errs, `\S* is in a newer`)[0]):
			r.join(m, r.named(errs, `\S* is in a newer`)[0], errs)
			r.wait(5 * time.Second)
			return true
		case strings.Contains(errs, "stop all nodes"), strings.Contains(errs, "stop the node first"):
			r.stopAll()
		case strings.Contains(errs, "Restore a backup"), strings.Contains(errs, "nothing to recover"):
			r.moveAside(m)
			return r.recoverNewest()
		default:
			return false
		}
	}
	return false
}

// restore restores a backup on the first machine, and follows the command's errors and steps.
func (r *robot) restore(backup string) bool {
	r.took("restore")
	r.stopAll()
	m := r.machines[slices.IndexFunc(r.machines, func(m *machine) bool { return !m.retired && m.opts.Dir != "" })]
	for range 5 {
		code, out, errs := r.run("restore", backup, "--dir", m.opts.Dir, "--id", m.id)
		switch {
		case code == exitDone && r.isInterrupted("restore"):
			// The process dies before it prints, or just before it moves the last file into place.
			if r.chance(50) {
				temp := filepath.Join(m.opts.Dir, storage.RestoreTemp)
				r.must(os.Mkdir(temp, 0o700))
				r.must(os.Rename(filepath.Join(m.opts.Dir, storage.LogFileName), filepath.Join(temp, storage.LogFileName)))
			}
			r.wait(2 * time.Second)
		case code == exitDone:
			r.followNextSteps(m, out)
			return true
		case strings.Contains(errs, "was interrupted"):
			for _, name := range regexp.MustCompile(`remove (\S+), (\S+) and (\S+) from it`).FindStringSubmatch(errs)[1:] {
				r.must(os.RemoveAll(filepath.Join(m.opts.Dir, name)))
			}
		case strings.Contains(errs, "move the files aside"):
			r.moveAside(m)
		default:
			return false
		}
	}
	return false
}

// followNextSteps starts the first member of the new cell, and then the others with empty directories.
func (r *robot) followNextSteps(first *machine, steps string) {
	first.exitErr, first.hasData, first.oldEpoch, r.voters = nil, true, false, nil
	first.rolledBack = false
	r.stopAll()
	r.world.start(first)
	r.wait(5 * time.Second)
	for _, m := range r.machines {
		if m != first && !m.retired {
			r.join(m, first, steps)
		}
	}
	r.wait(5 * time.Second)
}

// join starts m with an empty directory. If the advice mentions Join, it first makes m's settings lead to member.
func (r *robot) join(m, member *machine, advice string) {
	if m.opts.Peers[member.id] == "" && !slices.Contains(m.opts.Join, member.addr()) && strings.Contains(advice, "Join") {
		r.took("set Join")
		m.opts.Peers, m.opts.Join = nil, []string{member.addr()}
	}
	r.startEmpty(m, advice)
}

// keepOneCell follows the finding about two cells with the same name.
func (r *robot) keepOneCell(f health.Finding) bool {
	if r.healIn > 0 {
		return false // the runbook says to repair the network first
	}
	var newer *machine
	epochOf := func(m *machine) uint64 {
		if m == nil || m.node == nil {
			return 0
		}
		return m.node.Status().Epoch
	}
	for _, m := range r.machines {
		if epochOf(m) > epochOf(newer) {
			newer = m
		}
	}
	if r.stopWriter != nil && strings.Contains(f.Cure, "stop all writers") {
		r.stopWriter()
	}
	olderBackup := ""
	for _, m := range r.leaders() {
		name := filepath.Join(r.root, fmt.Sprint("backup-", m.id, time.Now().Unix()))
		if code, _, _ := r.run("backup", name, "--addrs", m.addr()); code == exitDone && epochOf(m) < epochOf(newer) {
			olderBackup = name
		}
	}
	r.wait(5 * time.Second) // nobody types faster
	switch {
	case !strings.Contains(f.Cure, "If the newer cell has your keys") || r.hasKeys(newer):
		r.took("keep the newer cell")
		for _, m := range r.machines {
			if epochOf(m) > 0 && epochOf(m) < epochOf(newer) {
				r.join(m, newer, f.Cure)
			}
		}
		return true
	case olderBackup != "":
		return r.restore(olderBackup)
	}
	return r.recoverNewest()
}
