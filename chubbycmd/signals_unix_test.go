//go:build unix

package chubbycmd

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// A program started by the chubby command-line tool receives only one SIGTERM, even when a
// supervisor such as systemd sends several at once.
func TestProgramGetsStopSignalOnce(t *testing.T) {
	addr := cell(t)
	if code, _, errs := typed(t, "", "set", "/watch", "x", "--addrs", addr, "--timeout", "1m"); code != exitDone {
		t.Fatal(errs)
	}
	// Many programs treat a second signal as "exit immediately". This program keeps running for a
	// moment after the first SIGTERM, so that it would report a second one.
	const program = `exec 2>/dev/null; trap 'told=yes; echo told >&3' TERM; echo $PPID $$ >&3; until [ "$told" ]; do sleep 0.05; done; sleep 0.5; echo done >&3`
	// timeout(1) signals chubby twice, while systemd signals every process of the service.
	for how, end := range map[string]func(chubby, guard, program int){
		"timeout": func(chubby, _, _ int) { killAll(chubby, chubby) },
		"systemd": func(chubby, guard, program int) { killAll(program, guard, chubby) },
	} {
		for _, command := range []string{"lock", "elect", "watch"} {
			t.Run(how+" "+command, func(t *testing.T) {
				t.Parallel()
				r, w, err := os.Pipe()
				if err != nil {
					t.Fatal(err)
				}
				defer r.Close()
				path := "/watch"
				if command != "watch" {
					path = "/" + how + command
				}
				cmd := exec.Command(os.Args[0], "chubby", command, path, "--addrs", addr, "--timeout", "1m", "--", "sh", "-c", program)
				cmd.ExtraFiles, cmd.Stderr = []*os.File{w}, os.Stderr
				err = cmd.Start()
				w.Close()
				if err != nil {
					t.Fatal(err)
				}
				defer cmd.Wait()
				defer cmd.Process.Kill()
				if err := r.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
					t.Fatal(err)
				}
				var guard, pid int
				lines := bufio.NewReader(r)
				if _, err := fmt.Fscanln(lines, &guard, &pid); err != nil {
					t.Fatal(err)
				}
				end(cmd.Process.Pid, guard, pid)
				if rest, err := io.ReadAll(lines); string(rest) != "told\ndone\n" || err != nil {
					t.Errorf("%q, %v", rest, err)
				}
			})
		}
	}
}

// SIGTERM resumes a suspended program, which would otherwise never exit, and so keep its lock.
func TestStopSignalResumesSuspendedProgram(t *testing.T) {
	addr := cell(t)
	const program = `trap 'exit 7' TERM; guard=$PPID; (kill -STOP $$; echo $guard $$); while :; do sleep 0.05; done`
	for how, end := range map[string]func(chubby, guard, program int){
		"forwarded": func(chubby, _, _ int) { killAll(chubby) },
		"direct":    func(_, guard, program int) { killAll(program, guard) },
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, os.Args[0],
				"chubby", "lock", "/"+how, "--addrs", addr, "--timeout", "1m", "--", "sh", "-c", program)
			out, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			var guard, pid int
			if _, err := fmt.Fscanln(out, &guard, &pid); err != nil {
				t.Fatal(err)
			}
			end(cmd.Process.Pid, guard, pid)
			if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 7 {
				t.Errorf("got %v, want the program's exit code 7", err)
			}
		})
	}
}

func killAll(pids ...int) {
	for _, pid := range pids {
		syscall.Kill(pid, syscall.SIGTERM)
	}
}
