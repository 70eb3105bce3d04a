//go:build unix

package supervisor

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Arguments of Guard.
const (
	ownGroup = "own"   // the program leads a group
	leaving  = "leave" // Options.Leave
)

// guard is the process between a holder and its program.
type guard struct {
	name      string // of the program
	pid       int
	group     int // that it leads; 0 = it shares its holder's
	killAfter time.Duration
	leave     bool          // what it leaves running is nobody's business, unless it was told to end
	until     time.Duration // by bootTime: it may run until then
	stopped   time.Duration // when it was told to end; 0 = it was not
	killing   bool
	ended     bool // the program itself; what it started may still run
	code      int
	told      bool // of what still runs
	denied    bool // a signal was, and that was said

	asked   bool // somebody wants the program to end, with all that it has started
	phase   phase
	outside outside       // what is known of those that have left its session
	left    []process     // who comes from the program, when that was last looked up
	next    time.Duration // when it is looked up again, by bootTime
	pause   time.Duration // until the time after that
	relay   *relay
	hailed  map[int]bool // who got its SIGTERM from here after it had lost its parent
}

// phase says how what leaves the program is judged.
type phase int

const (
	running phase = iota
	closing       // it is about to be told to end: who has left it by now may stay
	ending        // it was told to end, or was killed: nobody leaves it any more
	over          // it has ended by itself: who has left it was meant to stay
)

// Guard runs a program on the orders of a holder, whose Start calls this process with args. It gives the code to exit with, and
// does not return before the program has ended, and all that it started, except for daemons: they have left its session, and have no
// parent any more.
func Guard(args []string) int {
	var program []string
	if len(args) > 1 && args[0] == fromPipe {
		n, err := strconv.Atoi(args[1])
		if err == nil {
			program, err = readProgram(os.NewFile(uintptr(n), "program"))
		}
		if err != nil {
			return fail(codeFailed, "the program's name did not arrive: %v", err)
		}
		args = args[2:]
	} else if len(args) > 4 { // by a holder that has been running since before an upgrade
		program, args = args[4:], args[:4]
	}
	leave := len(args) == 5 && args[4] == leaving
	if leave {
		args = args[:4]
	}
	if len(args) != 4 || len(program) == 0 {
		return fail(codeFailed, "this is no command to type; see: chubby help lock")
	}
	in, err1 := strconv.Atoi(args[0])
	out, err2 := strconv.Atoi(args[1])
	killAfter, err3 := time.ParseDuration(args[2])
	if err := errors.Join(err1, err2, err3); err != nil {
		return fail(codeFailed, "%v", err)
	}
	// The program ends with the thread that started it, so that must be one that lasts as long as this process.
	runtime.LockOSThread()
	unix.CloseOnExec(in)
	unix.CloseOnExec(out)
	disguise()
	adopt()
	// Whoever ends all of a session or service means the program, and that is for the holder to pass on. The signals are taken and
	// not ignored, because a program inherits what is ignored. The last one comes when nobody reads the error output.
	ignored, signals, children := make(chan os.Signal, 1), make(chan os.Signal, 8), make(chan os.Signal, 1)
	notify(ignored, unix.SIGPIPE)
	notify(signals, unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2)
	notify(children, unix.SIGCHLD)

	orders := make(chan string)
	// Nobody waits for it: it reads for as long as the process lives.
	go read(os.NewFile(uintptr(in), "orders"), orders)
	report := os.NewFile(uintptr(out), "report")
	g := &guard{name: program[0], killAfter: killAfter, pause: tickSoon, leave: leave, hailed: make(map[int]bool), relay: newRelay()}
	if !g.obey(<-orders) || bootTime() >= g.until {
		return codeFailed // the holder has gone, or stood still, before anything was begun
	}
	if code := g.start(args[3], program); code != 0 {
		return code
	}
	if g.group != 0 {
		fmt.Fprintf(report, "program %d\n", -g.group)
	} else {
		fmt.Fprintf(report, "program %d\n", g.pid)
	}
	return g.run(orders, children, signals)
}

// notify has signals sent to c, but not those that whoever called us wants ignored.
func notify(c chan<- os.Signal, signals ...os.Signal) {
	if heard := Heard(signals...); len(heard) > 0 { // Notify without a list is all signals
		signal.Notify(c, heard...)
	}
}

// fromPipe is Guard's first argument. The next one is the pipe that has the program and its arguments: as arguments of this process they
// would let `pkill -f NAME`, which means the program, end its guard as well.
const fromPipe = "pipe"

// writeProgram and readProgram pass a command line through a pipe. The number at its front tells whether all of it has come.
func writeProgram(to io.Writer, program []string) error {
	_, err := io.WriteString(to, strconv.Itoa(len(program))+"\x00"+strings.Join(program, "\x00")+"\x00")
	return err
}

func readProgram(from io.ReadCloser) ([]string, error) {
	b, err := io.ReadAll(from)
	words := strings.Split(string(b), "\x00")
	if n, _ := strconv.Atoi(words[0]); err == nil && (n < 1 || len(words) != n+2) {
		err = io.ErrUnexpectedEOF
	}
	if err := errors.Join(err, from.Close()); err != nil {
		return nil, err
	}
	return words[1 : len(words)-1], nil
}

// read passes orders on.
func read(from *os.File, to chan<- string) {
	defer close(to)
	for s := bufio.NewScanner(from); s.Scan(); {
		to <- s.Text()
	}
}

func fail(code int, format string, args ...any) int {
	fmt.Fprintf(os.Stderr, "chubby: "+format+"\n", args...)
	return code
}

func (g *guard) start(place string, program []string) int {
	cmd := exec.Command(program[0], program[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	dieTogether(cmd.SysProcAttr)
	if place != ownGroup {
		cmd.SysProcAttr.Pgid, _ = strconv.Atoi(place)
	}
	switch err := cmd.Start(); {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		return fail(codeNotFound, "%v", err)
	case err != nil:
		return fail(codeCannotRun, "%v", err)
	}
	g.pid = cmd.Process.Pid
	if place == ownGroup {
		g.group = g.pid
	}
	return 0
}

const (
	tick     = 100 * time.Millisecond // at the clock: timers stand still while a machine sleeps
	tickSoon = 10 * time.Millisecond  // for what is about to end
	tellLate = time.Second
	lookMost = 5 * time.Second // between two looks at the processes
)

func (g *guard) run(orders <-chan string, children, signals <-chan os.Signal) int {
	var ended time.Duration
	for {
		now := bootTime()
		fewer, alone := g.reap()
		if g.ended && ended == 0 {
			ended = now
			for len(signals) > 0 { // they came before the program ended
				g.own(<-signals)
			}
			g.conclude()
		}
		if g.ended && alone {
			return g.code
		}
		if now >= g.next || fewer && (g.ended || g.phase == ending) {
			g.look()
		}
		if g.ended && (len(g.left) == 0 || g.leave && !g.asked && g.stopped == 0) {
			return g.code
		}
		s, wait := g.relay.next(now)
		if s != 0 {
			g.pass(s)
		}
		wait = min(wait, tick)
		switch {
		case g.killing || g.stopped > 0 && now >= g.stopped+g.killAfter:
			g.killing = true
			g.send(unix.SIGKILL) // again and again: a process may have begun another one just before
			wait = tickSoon
		case g.stopped > 0:
			wait = min(wait, g.stopped+g.killAfter-now)
		case now >= g.until:
			g.stop()
		default:
			wait = min(wait, g.until-now)
		}
		if g.ended && !g.told && g.stopped == 0 && now >= ended+tellLate {
			g.told = true
			fail(0, "%s has ended; the lock stays until what it has left running does: %s", filepath.Base(g.name), names(g.left))
		}
		t := time.NewTimer(max(0, min(wait, g.next-now)))
		select {
		case o, ok := <-orders:
			if !ok || !g.obey(o) {
				g.stop()
				orders = nil
			}
		case s := <-signals:
			g.own(s)
		case <-children:
		case <-t.C:
		}
		t.Stop()
	}
}

// obey does what the holder says. It reports false if that is to stop.
func (g *guard) obey(order string) bool {
	word, number, _ := strings.Cut(order, " ")
	n, err := strconv.ParseInt(number, 10, 64)
	switch {
	case word == "until" && err == nil:
		g.until = time.Duration(n)
	case word == "signal" && err == nil:
		g.relay.order(syscall.Signal(n), bootTime(), relayWait)
	default:
		return false
	}
	return true
}

// ends tells whether a signal means that the program is to end, with all that it has started.
func ends(s os.Signal) bool { return s == unix.SIGTERM || s == unix.SIGINT }

// own takes note of a signal to this process. Who sends it here has sent it to all, and the program falls apart.
func (g *guard) own(s os.Signal) {
	g.relay.own(s.(syscall.Signal), bootTime())
	if ends(s) {
		g.asked, g.phase, g.next = true, ending, 0
	}
}

// pass sends a signal to the program, as the holder has said.
func (g *guard) pass(s syscall.Signal) {
	if ends(s) {
		g.asked = true
		g.end()
	}
	g.send(s)
	if g.stopped > 0 {
		g.send(unix.SIGCONT) // who is stopped can do nothing before it ends
	}
}

// end begins the last phase, before the program is told.
func (g *guard) end() {
	if g.phase == ending {
		return
	}
	if known := g.outside; !g.ended {
		g.phase = closing
		g.family()
		if g.reap(); g.ended {
			g.outside = known // it was falling apart while we looked
		}
	}
	g.phase, g.next, g.pause = ending, 0, tickSoon
}

// conclude judges what the program has left running when it ended. If it was killed, or told to end, that is work which is not done.
func (g *guard) conclude() {
	switch {
	case g.phase == ending:
	case g.code > codeSignal && g.code <= codeSignal+64: // su and shells give such a code when their command was killed
		g.phase = ending
	default:
		g.phase = over
	}
	g.next, g.pause = 0, tickSoon
}

// look finds out who comes from the program. That costs the more the more processes there are, so pauses grow.
func (g *guard) look() {
	began := bootTime()
	g.left = g.family()
	if len(g.left) == 0 { // somebody may have lost his parent while the list was read, and been overlooked
		g.left = g.family()
	}
	took := bootTime() - began
	g.pause = min(g.pause*3/2, max(lookMost, 200*took))
	g.next = began + max(g.pause, 20*took)
	if g.stopped > 0 || g.asked && g.ended {
		g.hail()
	}
}

// hail sends SIGTERM to those outside the program's session that have lost their parent. Before, that was for the parent to do, as su and
// sudo do, and to many the second time means "at once".
func (g *guard) hail() {
	for _, p := range g.left {
		if p.away && p.orphan && !g.hailed[p.pid] {
			g.hailed[p.pid] = true
			g.note(p.pid, unix.Kill(p.pid, unix.SIGTERM))
			g.note(p.pid, unix.Kill(p.pid, unix.SIGCONT))
		}
	}
}

// stop has the program end, within killAfter.
func (g *guard) stop() {
	if g.stopped == 0 {
		g.stopped = bootTime()
		g.end()
		g.relay.order(unix.SIGTERM, g.stopped, min(relayWait, g.killAfter/10))
	}
}

// reap takes note of processes that have ended, and reports whether there were any, and whether none is left.
//
// It is the only place where the number of the program, or of its group, becomes free for others: so no signal goes astray.
func (g *guard) reap() (fewer, alone bool) {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return fewer, !g.groupLives()
		case pid == 0:
			return fewer, false
		case pid == g.pid:
			g.ended, g.code = true, exitCode(syscall.WaitStatus(status))
		}
		fewer = true
	}
}

// process is one that comes from the program.
type process struct {
	pid, group int
	name       string
	away       bool // it is in another session
	orphan     bool // its parent has ended
}

func names(list []process) string {
	var b strings.Builder
	for i, p := range list {
		if i == 10 {
			fmt.Fprintf(&b, " and %d more", len(list)-i)
			break
		}
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s (%d)", p.name, p.pid)
	}
	return b.String()
}

// send sends a signal to the program and what it has started. Who is in another session gets it from the one that began that, as su does,
// but SIGKILL cannot be passed on.
func (g *guard) send(s syscall.Signal) {
	// The group first, in one step: nobody in it begins a process between two signals.
	if g.group != 0 && !g.ended {
		g.note(g.pid, unix.Kill(-g.group, s))
	}
	for _, p := range g.family() {
		if (p.group != g.group || g.ended) && (!p.away || s == unix.SIGKILL || s == unix.SIGCONT) {
			g.note(p.pid, unix.Kill(p.pid, s))
		}
	}
}

// note tells, once, that a process does not take signals from here.
func (g *guard) note(pid int, err error) {
	if err == unix.EPERM && !g.denied {
		g.denied = true
		fail(0, "%s (%d) runs as another user and does not get signals from here; start chubby as that user", filepath.Base(g.name), pid)
	}
}
