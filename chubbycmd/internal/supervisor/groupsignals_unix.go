//go:build unix

package supervisor

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// With a terminal, the program shares the holder's process group. A signal to that group, such as
// the shell's SIGHUP or `kill %1`, reaches both, and the holder's forwarded copy would be the second.
// A Go program cannot tell whether a signal was sent to it alone or to its group, and the guard must
// stay outside the group to survive SIGSTOP and SIGKILL. So the holder starts a listener in the
// group, which only reports the signals that it gets.
//
// No guarantee depends on the listener. If it is missing or late, the program gets a signal twice.
// That can happen just after the program starts, or if the listener is killed or gets no CPU for
// 100 ms.

// argGroupListener is the only argument of a Guard that is the listener.
const argGroupListener = "group-signals"

// listenForGroupSignals prints 0 when it listens, and then the number of each signal that it gets.
// It returns when stdin ends, which it does with the holder.
func listenForGroupSignals() int {
	setProcessName() // `killall chubby` must not look like a signal to the group
	signals := make(chan os.Signal, 8)
	notifyUnlessIgnored(signals, programSignals...)
	holderGone := make(chan struct{})
	go func() {
		defer close(holderGone)
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	fmt.Println(0)
	for {
		select {
		case s := <-signals:
			fmt.Println(int(s.(syscall.Signal)))
		case <-holderGone:
			return 0
		}
	}
}

// startGroupListener starts the listener, and passes its reports to the guard until the program is
// done. It gives up silently, because the program can run without a listener.
func (l *Program) startGroupListener(guard []string) {
	cmd := guardCommand(guard, argGroupListener)
	_, inErr := cmd.StdinPipe() // stays open until Wait, or until this process dies
	reports, outErr := cmd.StdoutPipe()
	if inErr != nil || outErr != nil || cmd.Start() != nil {
		return
	}
	l.wg.Go(func() {
		<-l.done
		_ = cmd.Process.Kill() // it may be stopped, and has nothing to finish
	})
	l.wg.Go(func() {
		for lines := bufio.NewScanner(reports); lines.Scan(); {
			if n, err := strconv.Atoi(lines.Text()); err == nil && n > 0 {
				l.sendOrder("group %d", n)
			}
		}
		_ = cmd.Wait()
	})
}

// programSignals are the signals that are meant for the program, and must not end the guard or the
// listener.
var programSignals = []os.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2}

// guardCommand returns the command that calls Guard with args.
func guardCommand(guard []string, args ...string) *exec.Cmd {
	cmd := exec.Command(guard[0], append(guard[1:len(guard):len(guard)], args...)...)
	cmd.Args[0] = filepath.Base(guard[0]) // `pkill -f` on the program's directory must not match
	useRunningExecutable(cmd)
	return cmd
}
