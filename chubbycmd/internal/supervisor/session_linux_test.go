package supervisor

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// job is a shell script whose holder is the test itself.
type job struct {
	*Program
	input *os.File      // what the script reads from descriptor 8
	lines *bufio.Reader // the script's output, which ends when all its processes have exited
}

// startJob runs script with the options o. $GUARD and $PROGRAM are process IDs. The test must not be
// parallel, because the processes of other tests would inherit the guard's pipes.
func startJob(t *testing.T, o Options, script string) job {
	t.Helper()
	stdin, input, err := os.Pipe()
	mustSucceed(t, err)
	defer stdin.Close()
	output, stdout, err := os.Pipe()
	mustSucceed(t, err)
	defer stdout.Close()
	mustSucceed(t, output.SetReadDeadline(time.Now().Add(time.Minute)))
	o.Guard, o.Stdin, o.Stdout = []string{os.Args[0], "guard"}, stdin, stdout
	o.Program = []string{"sh", "-c", `export GUARD=$PPID PROGRAM=$$; exec 8<&0; ` + script}
	program, err := Start(o, time.Hour)
	mustSucceed(t, err)
	t.Cleanup(func() {
		input.Close()
		program.Kill()
		program.Wait()
		output.Close()
	})
	return job{program, input, bufio.NewReader(output)}
}

// wantDaemon checks that the guard exits while the job's "cat <&8" keeps running.
func (j job) wantDaemon(t *testing.T) {
	t.Helper()
	select {
	case <-j.Done():
	case <-time.After(time.Minute):
		t.Fatal("the guard waits for the daemon")
	}
	fmt.Fprintln(j.input, "alive")
	want(t, j.lines, "alive")
}

// lateWorker is a script that outlives the program, and then prints "guarded" if the guard still runs.
const lateWorker = `while kill -0 $PROGRAM; do sleep 0.01; done; sleep 0.1; kill -0 $GUARD && echo guarded`

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func skipWithout(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skip(err)
	}
}

// In a terminal, a program that starts its own session is stopped like any other, and so is its child.
func TestProgramInOwnSessionIsNoDaemon(t *testing.T) {
	skipWithout(t, "setsid")
	const script = `exec setsid sh -c '
		trap "echo program; exit" TERM
		(trap "echo child; kill \$!; exit" TERM; sh -c "echo begun; exec cat" <&8 & wait) &
		wait'`
	for name, stop := range map[string]func(*Program){
		"lost lock":        (*Program).Stop,
		"forwarded signal": func(p *Program) { p.Signal(syscall.SIGTERM) },
	} {
		t.Run(name, func(t *testing.T) {
			j := startJob(t, Options{Terminal: true, KillAfter: time.Hour}, script)
			want(t, j.lines, "begun")
			stop(j.Program)
			want(t, j.lines, "program")
			want(t, j.lines, "child")
			wantEnd(t, j.lines)
		})
	}
	t.Run("ignored signal", func(t *testing.T) {
		j := startJob(t, Options{Terminal: true}, `trap '' TERM; exec setsid sh -c 'cat <&8 & echo begun; wait'`)
		want(t, j.lines, "begun")
		j.Stop()
		wantEnd(t, j.lines)
	})
}

// What a program leaves behind in its own session is a daemon, but what it started earlier is not.
func TestProgramInOwnSessionCanLeaveDaemon(t *testing.T) {
	skipWithout(t, "setsid")
	j := startJob(t, Options{Terminal: true}, `(`+lateWorker+`) & exec setsid sh -c 'cat <&8 &'`)
	want(t, j.lines, "guarded")
	j.wantDaemon(t)
}

// A program in its own session survives a hangup of the terminal, but not a SIGTERM to the holder's group.
func TestProgramInOwnSessionSurvivesHangup(t *testing.T) {
	program := exec.Command("sleep", "60")
	mustSucceed(t, program.Start())
	pid := program.Process.Pid
	list := []process{{pid: pid, group: pid, inOtherSession: true, isProgram: true}}
	g := guard{pid: pid, sharedGroup: syscall.Getpgrp()}
	g.signalOutsideSharedGroup(list, syscall.SIGHUP)
	g.signalRest(list, syscall.SIGHUP) // A holder that leads the terminal's session gets the hangup alone.
	g.signalOutsideSharedGroup(list, syscall.SIGTERM)
	if err := program.Wait(); program.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM {
		t.Errorf("got %v, want an exit by SIGTERM", err)
	}
}
