//go:build unix

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
)

// nodeArgument makes this program a node: ID, directory and peers follow. It reads one question from each line of its
// standard input, answers with one line, and ends when the input does.
const (
	nodeArgument  = "be-a-node"
	securedSuffix = "+secret" // behind the peers: the cell has one
)

// process is one of this program's own, which answers questions: a member of the cell, so that what it costs is known apart, or
// a part of the crowd.
type process struct {
	id      string
	cmd     *exec.Cmd
	in      io.WriteCloser
	answers *bufio.Reader
}

// startNode starts a member.
func startNode(id, dir, peers string) (*process, error) {
	return startProcess(id, nodeArgument, id, filepath.Join(dir, id), peers)
}

// startProcess starts one. Its stop is due whatever comes.
func startProcess(id string, args ...string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	args = append([]string{self}, args...)
	switch half := max(1, runtime.NumCPU()/2); {
	case args[1] == crowdArgument:
		args = append([]string{"taskset", "-c", fmt.Sprintf("%d-%d", half, max(half, runtime.NumCPU()-1))}, args...)
	case strings.HasSuffix(args[len(args)-1], securedSuffix): // a member that the crowd will meet
		args = append([]string{"taskset", "-c", fmt.Sprintf("0-%d", half-1)}, args...)
	}
	n := &process{id: id, cmd: exec.Command(args[0], args[1:]...)}
	n.cmd.Stderr = os.Stderr
	if n.in, err = n.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := n.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	n.answers = bufio.NewReader(out)
	return n, n.cmd.Start()
}

func (n *process) stop() error { return errors.Join(n.in.Close(), n.cmd.Wait()) }

// kill ends the process as a crash does.
func (n *process) kill() {
	_ = n.cmd.Process.Kill() // or it has ended by itself
	_ = n.stop()             // which says that it was killed
}

// ask sends one question, and scans its answer.
func (n *process) ask(question string, answer ...any) error {
	if _, err := fmt.Fprintln(n.in, question); err != nil {
		return fmt.Errorf("%s: %w", n.id, err)
	}
	line, err := n.answers.ReadString('\n')
	if err != nil {
		return fmt.Errorf("%s: %w", n.id, err)
	}
	if why, failed := strings.CutPrefix(line, "error "); failed {
		return fmt.Errorf("%s: %s: %s", n.id, question, strings.TrimSpace(why))
	}
	_, err = fmt.Sscan(line, answer...)
	return err
}

// cpu is the processor time that the node has taken.
func (n *process) cpu() (d time.Duration, err error) {
	err = n.ask("cpu", (*int64)(&d))
	return d, err
}

func (n *process) leads() bool {
	var leads bool
	return n.ask("leads", &leads) == nil && leads
}

// beNode is what runs in the node's process.
func beNode(id, dir, peers string) error {
	peers, secured := strings.CutSuffix(peers, securedSuffix)
	list := make(map[string]string)
	for _, p := range strings.Split(peers, ",") {
		id, addr, _ := strings.Cut(p, "=")
		list[id] = addr
	}
	o := chubby.Options{ID: id, Dir: dir, Listen: list[id], Peers: list}
	if secured {
		o.Secret = secret
	}
	n, err := chubby.Open(o)
	if err != nil {
		return err
	}
	defer n.Close()
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		answer, err := answerTo(n, in.Text())
		if err != nil {
			answer = fmt.Sprint("error ", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
		fmt.Println(answer)
	}
	return nil
}

func answerTo(n *chubby.Node, question string) (answer any, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var sessions int
	switch question {
	case "ready":
		return true, n.WaitReady(ctx)
	case "cpu":
		return int64(cpu()), nil
	case "term":
		return n.Status().Term, nil
	case "leads":
		return n.Status().Role == chubby.RoleLeader, nil
	case "hand over":
		return true, n.TransferLeadership(ctx, "")
	default:
		if _, err := fmt.Sscanf(question, "sessions %d", &sessions); err != nil {
			return nil, err
		}
		return sessions, eachIndex(sessions, func(int) error {
			_, err := n.NewSession(ctx, chubby.SessionOptions{})
			return err
		})
	}
}

// cpu is the processor time that this process has taken.
func cpu() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
