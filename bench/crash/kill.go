//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
)

const (
	// provedWithin is how soon a successor must lead after a detected crash. An expiring lease
	// takes at least 9 s, so it cannot meet this limit. With -short the limit does not apply to
	// kills, because the machine may be too busy.
	provedWithin = 6 * time.Second

	// The limits on the medians apply only to runs with at least minKillsForBounds kills.
	minKillsForBounds = 100
	medianMax         = 50 * time.Millisecond
	medianMaxLeader   = 100 * time.Millisecond // if the killed process was also the Raft leader
)

// victim is the role that the elected process has in the cell when it is killed.
type victim int

const (
	anyMember victim = iota // a member, which is the Raft leader only by chance
	remoteClient
	raftLeader
)

// killElected repeatedly kills and restarts the elected process. It takes turns between SIGKILL, a
// panic and the OOM killer, and measures how soon the next process leads.
func killElected(l *lab, v victim) string {
	members := l.startMembers()
	candidates := members
	if v == remoteClient {
		candidates = []*process{
			l.start(settings{Machine: "x", Client: true}),
			l.start(settings{Machine: "y", Client: true}),
		}
	}
	for _, p := range candidates {
		p.sendOrder(orderCampaign)
	}
	ways, note := []string{"SIGKILL", "panic", "OOM kill"}, ""
	cgroup, err := makeCgroup(l.dir)
	if err != nil {
		ways, note = ways[:2], "\nno OOM kills: "+err.Error()
	}
	var plain, ledCell []time.Duration
	byWay := make(map[string][]time.Duration)
	elected := l.nextLeader().process
	for i := range *kills / 2 {
		awaitStandbys(members, len(candidates)-1)
		if v == raftLeader {
			elected.becomeRaftLeader()
		}
		time.Sleep(*pause)
		elected.awaitLifelines()
		cell := awaitStandbys(members, len(candidates)-1)
		survivor := members[0]
		if survivor == elected {
			survivor = members[1]
		}
		crashedBefore := survivor.query(orderStatus).Crashed
		way := ways[i%len(ways)]
		died := time.Now()
		switch way {
		case "SIGKILL":
			elected.signal(syscall.SIGKILL)
		case "panic":
			elected.sendOrder(orderPanic)
		default:
			check(os.WriteFile(cgroup+"/cgroup.procs", []byte(strconv.Itoa(elected.Cmd.Process.Pid)), 0))
			elected.sendOrder(orderAllocate)
		}
		next := l.nextLeader()
		if way == "OOM kill" {
			died = time.Unix(0, l.board.alive.Load())
		}
		took := next.since.Sub(died)
		survivor.awaitProvedCrash(crashedBefore)
		if took > provedWithin && !*short {
			fail("kill %d (%s): the next one led after %v", i+1, way, took)
		}
		if cell.RaftLeader == elected.Machine {
			ledCell = append(ledCell, took)
		} else {
			plain, byWay[way] = append(plain, took), append(byWay[way], took)
		}
		<-elected.Done
		again := l.start(elected.settings)
		again.sendOrder(orderCampaign)
		candidates[slices.Index(candidates, elected)] = again
		elected = next.process
	}
	text := "the next one leads after: " + summarize(plain)
	for _, way := range ways {
		if !*short {
			text += "\n  " + way + ": " + summarize(byWay[way])
		}
	}
	if v == anyMember {
		text += "\nif the dead one also led the cell: " + summarize(ledCell)
	}
	if v == raftLeader {
		text = fmt.Sprintf("with %d voters, the next one leads after: %s", *voters, summarize(ledCell))
	}
	if *kills >= minKillsForBounds && (median(plain) > medianMax || median(ledCell) > medianMaxLeader) {
		fail("%s\nthe medians should be at most %v and %v", text, medianMax, medianMaxLeader)
	}
	return text + note
}

// awaitStandbys waits until each member is ready and knows of n waiting candidates. It returns the
// last member's report.
func awaitStandbys(members []*process, n int) (last report) {
	for _, m := range members {
		await("the candidates", func() bool {
			last = m.query(orderStatus)
			return last.Ready && last.Waiters == n
		})
	}
	return last
}

// becomeRaftLeader transfers the Raft leadership to a member, unless the member has it already.
func (p *process) becomeRaftLeader() {
	await("the transfer of the Raft leadership", func() bool {
		return p.query(orderStatus).RaftLeader == p.Machine || p.query(orderTransfer).RaftLeader == p.Machine
	})
}

func median(times []time.Duration) time.Duration { return percentile(times, 50) }

// percentile returns the shortest of the times that is longer than p percent of them, for p below 100.
func percentile(times []time.Duration, p int) time.Duration {
	if len(times) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(times))[len(times)*p/100]
}

func summarize(times []time.Duration) string {
	if len(times) == 0 {
		return "no kills"
	}
	const unit = 100 * time.Microsecond
	return fmt.Sprintf("median %v, 90th percentile %v, at most %v, in %d kills",
		median(times).Round(unit), percentile(times, 90).Round(unit), slices.Max(times).Round(unit), len(times))
}

// cgroupOf returns the path of a lab's memory cgroup, and the control files to write with their
// values. With cgroup v1 the path lies inside the cgroup of this process. With v2 it lies at the
// root, because v2 allows no limits below a cgroup that has processes.
func cgroupOf(dir string) (path string, limits [][2]string) {
	const limit = "16M"
	own, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(own)) {
		if _, parent, ok := strings.Cut(strings.TrimSpace(line), ":memory:"); ok {
			path = filepath.Join("/sys/fs/cgroup/memory", parent, filepath.Base(dir))
			return path, [][2]string{
				{"memory.limit_in_bytes", limit},
				{"memory.swappiness", "0"},
				{"memory.oom_control", "0"},
			}
		}
	}
	path = filepath.Join("/sys/fs/cgroup", filepath.Base(dir))
	return path, [][2]string{{"memory.max", limit}, {"memory.swap.max", "0"}}
}

// makeCgroup makes a lab's memory cgroup, and tests that a process can enter it.
func makeCgroup(dir string) (string, error) {
	path, limits := cgroupOf(dir)
	if err := os.Mkdir(path, 0o755); err != nil {
		return "", err
	}
	for _, limit := range limits {
		file := filepath.Join(path, limit[0])
		if _, err := os.Stat(file); err != nil {
			return "", err
		}
		if err := os.WriteFile(file, []byte(limit[1]), 0); err != nil {
			return "", err
		}
	}
	_, err := child.Output(exec.Command("sh", "-c", `echo $$ > "$0"`, filepath.Join(path, "cgroup.procs")), nil)
	return path, err
}

// removeCgroup removes the cgroup of a lab that has exited, if the lab made one.
func removeCgroup(dir string) {
	path, _ := cgroupOf(dir)
	_ = os.Remove(path)
}

// measureMemory compares the members' memory for many remote clients without and with
// ReleaseOnCrash.
func measureMemory(l *lab) string {
	const bytesPerClientMax = 20_000
	var resident [2]int
	for i, uncovered := range []bool{true, false} {
		members := l.startMembers()
		crowd := l.start(settings{Machine: "x", Client: true, Crowd: *clients - 1, Uncovered: uncovered})
		crowd.query(orderStatus)
		want := 2 * len(members)
		if !uncovered {
			want += 2 * *clients
		}
		await("all lifelines", func() bool {
			armed := 0
			for _, m := range members {
				armed += m.query(orderStatus).Lifelines
			}
			return armed == want
		})
		for _, m := range members {
			resident[i] += m.query(orderMemory).Resident
		}
		for _, p := range append(members, crowd) {
			p.signal(syscall.SIGKILL)
			<-p.Done
			check(os.RemoveAll(filepath.Join(l.dir, p.Machine)))
		}
	}
	more := resident[1] - resident[0]
	text := fmt.Sprintf("%d clients: the members together have %.1f MB resident without lifelines, "+
		"and %.1f MB more with them",
		*clients, float64(resident[0])/1e6, float64(more)/1e6)
	if *clients >= 1000 && more > *clients*bytesPerClientMax {
		fail("%s", text)
	}
	return text
}
