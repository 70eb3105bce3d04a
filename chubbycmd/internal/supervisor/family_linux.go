package supervisor

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// bootTime is the same for all processes, and goes on while the machine sleeps.
func bootTime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(err) // there is such a clock since Linux 2.6.39
	}
	return time.Duration(ts.Nano())
}

// self has a command run this very program, also if an upgrade has put another one in its place, or none.
func self(cmd *exec.Cmd) {
	const running = "/proc/self/exe"
	if _, err := os.Stat(running); err == nil {
		cmd.Path, cmd.Err = running, nil
	}
}

// disguise takes this process out of the way of `killall chubby`, which means the holder: that one passes it on.
func disguise() { os.WriteFile("/proc/self/comm", []byte("guard"), 0) }

// adopt makes this process the parent of those whose own parent ends, so that none gets lost.
func adopt() { unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }

// dieTogether has the kernel kill the program when this process is killed.
func dieTogether(a *syscall.SysProcAttr) { a.Pdeathsig = unix.SIGKILL }

// groupLives is for systems that do not tell which processes come from this one.
func (g *guard) groupLives() bool { return false }

// outside has the sessions, other than this process's own, in which something runs that comes from the program. Those who began one
// are su and sudo, for their command, and daemons. The difference is that su waits: its command has a parent, and a daemon soon has none.
// But when su and others are killed, what they leave looks like a daemon. Then counts what was seen before.
type outside struct {
	looked   time.Duration
	sessions map[int]sessionState
}

type sessionState struct {
	began  time.Duration // when somebody there was first seen to have a parent that works for the program
	until  time.Duration // when it counts as left behind if nobody there has one by then; 0 = somebody has one
	young  bool          // it began just before it lost them
	daemon bool          // it was left behind on purpose
}

const (
	// brief is how long the parent of a daemon lives on, at most, and how long su and sudo need to end after their command.
	brief = time.Second
	// settled is how long somebody whose parent did wait runs beside the program until that can be no accident: su that is to end gives
	// its command 2 s.
	settled = 5 * time.Second
)

// judge tells what the session of a process is that has no parent any more but this one.
func (o outside) judge(e entry, now time.Duration, p phase) sessionState {
	s, known := o.sessions[e.session]
	if s.until == 0 {
		s.until = now + settled
		if s.young = !known || o.looked-s.began < brief; s.young {
			s.until = now + brief
		}
	}
	switch {
	case p == ending:
	case p == over, now >= s.until, p == closing && s.young && e.pid == e.session: // whoever began the session lives, which su would have ended
		s.daemon = true
	}
	return s
}

// family gives the living processes that come from the program, without daemons and what these have started.
func (g *guard) family() (list []process) {
	own, _ := unix.Getsid(0)
	list, g.outside = g.outside.family(everybody(), os.Getpid(), own, bootTime(), g.phase)
	return list
}

// family finds the processes that come from the program among all that there are, and what is known now of other sessions. me is the
// guard, and own its session, which is the program's.
func (o outside) family(children map[int][]entry, me, own int, now time.Duration, p phase) (list []process, next outside) {
	next = outside{now, make(map[int]sessionState)}
	seen := make(map[int]bool) // a number may have changed hands while the list was read
	take := func(first entry, of sessionState) {
		for queue := []entry{first}; len(queue) > 0; queue = queue[1:] {
			e := queue[0]
			if seen[e.pid] {
				continue
			}
			seen[e.pid] = true
			queue = append(queue, children[e.pid]...)
			e.away, e.orphan = e.session != own, e.parent == me
			if _, known := next.sessions[e.session]; e.away && !known {
				if was, known := o.sessions[e.session]; known && of.until == 0 {
					of.began = was.began
				}
				next.sessions[e.session] = of
			}
			if !e.dead && !of.daemon {
				list = append(list, e.process)
			}
		}
	}
	for _, e := range children[me] {
		if e.session == own {
			take(e, sessionState{began: now})
		}
	}
	for _, e := range children[me] { // those of other sessions, who have lost their parents
		s, known := next.sessions[e.session]
		if !known {
			s = o.judge(e, now, p)
		}
		take(e, s)
	}
	return list, next
}

// entry is a process as /proc shows it.
type entry struct {
	process
	parent, session int
	dead            bool
}

// everybody gives all processes, by their parents.
func everybody() map[int][]entry {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(-1)
	children := make(map[int][]entry)
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		b, err := os.ReadFile("/proc/" + name + "/stat") // pid (name) state parent group session ...
		open, shut := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
		if err != nil || open < 0 || shut < open {
			continue // it has ended meanwhile
		}
		f := strings.Fields(string(b[shut+1:]))
		if len(f) < 4 {
			continue
		}
		e := entry{process: process{pid: pid, name: string(b[open+1 : shut])}, dead: f[0] == "Z" || f[0] == "X"}
		e.parent, _ = strconv.Atoi(f[1])
		e.group, _ = strconv.Atoi(f[2])
		e.session, _ = strconv.Atoi(f[3])
		children[e.parent] = append(children[e.parent], e)
	}
	return children
}

// killMarked kills all in this session that have a variable in their environment.
func killMarked(variable string) {
	own, _ := unix.Getsid(0)
	killed := make(map[int]bool)
	for more := true; more; { // somebody may have begun another one just before
		more = false
		for _, list := range everybody() {
			for _, e := range list {
				if e.session != own || e.dead || killed[e.pid] {
					continue
				}
				b, _ := os.ReadFile("/proc/" + strconv.Itoa(e.pid) + "/environ") // it may have ended, or be another user's
				if slices.Contains(strings.Split(string(b), "\x00"), variable) {
					killed[e.pid], more = true, true
					_ = unix.Kill(e.pid, unix.SIGKILL)
				}
			}
		}
	}
}
