package chubbycmd

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

const (
	// lockRedirected runs the script $JOB under the lock /job, with no stream on the terminal.
	lockRedirected = `chubby lock /job --timeout 1m --lease 1m --kill-after 100ms -- sh -c "$JOB" </dev/null >log 2>&1`
	// promptWarning is the end of the warning about a suspended program.
	promptWarning = "output or error is the terminal"
)

// chubby warns of a redirected program that a prompt has suspended. Both Ctrl-C and closing the
// terminal then end the program and free its lock.
func TestProgramSuspendedByPromptCanBeEnded(t *testing.T) {
	t.Parallel()
	for name, job := range map[string]string{
		"reads":         `read word </dev/tty`,
		"restores echo": `trap 'stty echo </dev/tty; exit 1' INT TERM HUP; stty -echo </dev/tty; read word </dev/tty`, // as git does
	} {
		for how, end := range map[string]func(*testTerminal){
			"Ctrl-C": func(term *testTerminal) { term.press("\x03") },
			"hangup": func(term *testTerminal) { term.master.Close() },
		} {
			t.Run(name+"/"+how, func(t *testing.T) {
				t.Parallel()
				term := startInTerminal(t, lockRedirected, `echo $$ >pid; `+job)
				term.await(promptWarning)
				end(term)
				term.awaitLock("/job")
				pid, err := strconv.Atoi(strings.TrimSpace(term.readFile("pid")))
				mustSucceed(t, err)
				if err := unix.Kill(pid, 0); err != unix.ESRCH {
					t.Errorf("the lock is free, but a signal to the program gives %v", err)
				}
				if log := term.readFile("log"); !strings.Contains(log, promptWarning) {
					t.Errorf("standard error has %q, want the warning", log)
				}
			})
		}
	}
}

// After "stty tostop", the terminal suspends a background process that writes to it. The guard is such
// a process, and must still name a program's remaining child, and free the lock when that child exits.
func TestGuardPrintsDespiteTostop(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	term := startInTerminal(t, `stty tostop; chubby lock /job --timeout 1m --lease 1m -- sh -c "$JOB"; echo "code $?."`,
		`read line </dev/tty &`)
	term.await("sh has ended; the lock stays")
	term.press("\n")
	term.await("code 0.")
}

// A program that a signal suspends and resumes keeps its lock and its exit code, and causes no warning.
func TestProgramSuspendedBySignalContinues(t *testing.T) {
	t.Parallel()
	for _, s := range []string{"STOP", "TSTP"} {
		t.Run(s, func(t *testing.T) {
			t.Parallel()
			term := startInTerminal(t, lockRedirected+`; echo "code $?."`, `
				(until grep -q '^State:.T' /proc/$$/status; do sleep 0.01; done
				chubby lock -n /job --timeout 1m -- true 2>/dev/null; echo "rival $?." >/dev/tty; kill -CONT $$) &
				kill -`+s+` $$; wait; exit 7`)
			term.await(fmt.Sprintf("rival %d.", exitNotObtained))
			term.await("code 7.")
			for line := range strings.Lines(term.readFile("log")) {
				if !strings.HasPrefix(line, "chubby: releasing /job") { // A busy machine makes the release slow.
					t.Errorf("standard error has %q, want no warning", line)
				}
			}
		})
	}
}

// The guard ignores SIGTTOU, and its program does not inherit that.
func TestProgramInheritsNoIgnoredTerminalSignal(t *testing.T) {
	t.Parallel()
	term := startInTerminal(t, lockRedirected+`; echo "code $?."`, `grep SigIgn /proc/self/status`)
	term.await("code 0.")
	var ignored uint64
	if _, err := fmt.Sscanf(term.readFile("log"), "SigIgn: %x", &ignored); err != nil {
		t.Fatal(err)
	}
	for _, s := range terminalSignals {
		if ignored>>(s.(syscall.Signal)-1)&1 != 0 {
			t.Errorf("the program ignores the signal %q", s)
		}
	}
}

// terminalSignals are the signals that a terminal sends in these tests.
var terminalSignals = []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU}

// terminalPatience limits each wait of a testTerminal.
const terminalPatience = 2 * time.Minute

// testTerminal is a pseudo-terminal in whose foreground a shell runs, beside a cell of one node.
type testTerminal struct {
	t         *testing.T
	addr, dir string // of the cell, and the shell's working directory
	master    *os.File
	screen    string // what await has read
}

// startInTerminal runs script in a new terminal, with job in the variable JOB. The test's cleanup kills
// all processes of that terminal.
func startInTerminal(t *testing.T, script, job string) *testTerminal {
	t.Helper()
	master, slave := openTerminal(t)
	term := &testTerminal{t: t, addr: cell(t), dir: t.TempDir(), master: master}
	self, err := os.Executable()
	mustSucceed(t, err)
	mustSucceed(t, os.Symlink(self, filepath.Join(term.dir, "chubby")))

	// The shell stays after the script, because its exit would hang up the terminal.
	shell := exec.Command("sh", "-c", script+"\nread line")
	shell.Dir, shell.Stdin, shell.Stdout, shell.Stderr = term.dir, slave, slave, slave
	shell.Env = append(os.Environ(), "JOB="+job, "CHUBBY_ADDRS="+term.addr, "PATH="+term.dir+":"+os.Getenv("PATH"))
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	// The shell would inherit signals that this process ignores, as under nohup, but not caught ones.
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, terminalSignals...)
	defer signal.Stop(caught)
	mustSucceed(t, shell.Start())
	t.Cleanup(func() {
		killUnixSession(shell.Process.Pid)
		_ = shell.Wait() // it was killed
	})
	return term
}

// openTerminal returns the two ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (master, slave *os.File) {
	t.Helper()
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		t.Skip("this machine has no pseudo-terminals:", err)
	}
	master = os.NewFile(uintptr(fd), "ptmx")
	t.Cleanup(func() { master.Close() })
	mustSucceed(t, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	mustSucceed(t, err)
	slave, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	mustSucceed(t, err)
	t.Cleanup(func() { slave.Close() })
	return master, slave
}

// killUnixSession kills the processes in the session of leader. The caller must not have waited for
// leader yet, so that no other process can have its ID.
func killUnixSession(leader int) {
	_ = unix.Kill(leader, unix.SIGKILL)
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, _ := strconv.Atoi(entry.Name())
		if session, err := unix.Getsid(pid); err == nil && session == leader {
			_ = unix.Kill(pid, unix.SIGKILL) // it may have exited
		}
	}
}

func (term *testTerminal) press(keys string) {
	term.t.Helper()
	_, err := term.master.WriteString(keys)
	mustSucceed(term.t, err)
}

// await waits until the terminal has shown text.
func (term *testTerminal) await(text string) {
	term.t.Helper()
	mustSucceed(term.t, term.master.SetReadDeadline(time.Now().Add(terminalPatience)))
	for buffer := make([]byte, 4096); !strings.Contains(term.screen, text); {
		n, err := term.master.Read(buffer)
		if err != nil {
			term.t.Fatalf("the terminal shows %q, want %q: %v", term.screen, text, err)
		}
		term.screen += string(buffer[:n])
	}
}

// awaitLock waits until the lock at path is free.
func (term *testTerminal) awaitLock(path string) {
	term.t.Helper()
	ctx, cancel := context.WithTimeout(term.t.Context(), terminalPatience)
	defer cancel()
	client, err := chubby.Dial(ctx, chubby.DialOptions{Addrs: []string{term.addr}})
	mustSucceed(term.t, err)
	defer client.Close()
	if _, err := client.Lock(ctx, path); err != nil {
		term.t.Fatalf("the lock stays held: %v", err)
	}
}

func (term *testTerminal) readFile(name string) string {
	term.t.Helper()
	text, err := os.ReadFile(filepath.Join(term.dir, name))
	mustSucceed(term.t, err)
	return string(text)
}
