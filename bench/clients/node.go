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
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/cputime"
)

const (
	// nodeArgument, as the first argument, makes this program a node. The node's ID, directory and
	// peers follow.
	nodeArgument = "be-a-node"
	// securedSuffix at the end of the list of peers means that the cell has a secret.
	securedSuffix = "+secret"
)

// process is a child process that runs this program, as a member of the cell or as a crowd of
// clients. So its processor time can be measured separately. It reads one question from each line
// of its standard input, responds with one line, and exits when the input ends.
type process struct {
	*child.Process
	id      string
	answers chan string // closed when the process has exited
}

// startNode starts a member.
func startNode(id, dir, peers string) (*process, error) {
	return startProcess(id, nodeArgument, id, filepath.Join(dir, id), peers)
}

// startProcess starts this program with args. The caller must stop the process. With -return, the
// members and the crowds each get one half of the processors.
func startProcess(id string, args ...string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	args = append([]string{self}, args...)
	switch half := max(1, runtime.NumCPU()/2); {
	case args[1] == crowdArgument:
		upperHalf := fmt.Sprintf("%d-%d", half, max(half, runtime.NumCPU()-1))
		args = append([]string{"taskset", "-c", upperHalf}, args...)
	case strings.HasSuffix(args[len(args)-1], securedSuffix): // only members under -return have a secret
		args = append([]string{"taskset", "-c", fmt.Sprintf("0-%d", half-1)}, args...)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = os.Stderr
	n := &process{id: id, answers: make(chan string, 1)}
	n.Process, err = child.Start(cmd, child.Options{
		OnLine: func(line string) { n.answers <- line },
		OnExit: func(error) { close(n.answers) },
	})
	return n, err
}

func (n *process) stop() error { return errors.Join(n.Stdin.Close(), n.Wait()) }

// ask sends one question, and scans its response.
func (n *process) ask(question string, answer ...any) error {
	if _, err := fmt.Fprintln(n.Stdin, question); err != nil {
		return fmt.Errorf("%s: %w", n.id, err)
	}
	line, ok := <-n.answers
	if !ok {
		return fmt.Errorf("%s: %w", n.id, io.EOF)
	}
	if why, failed := strings.CutPrefix(line, "error "); failed {
		return fmt.Errorf("%s: %s: %s", n.id, question, strings.TrimSpace(why))
	}
	_, err := fmt.Sscan(line, answer...)
	return err
}

// cpuTime asks the child process how much processor time it has used.
func (n *process) cpuTime() (d time.Duration, err error) {
	err = n.ask("cpu", (*int64)(&d))
	return d, err
}

func (n *process) isLeader() bool {
	var leads bool
	return n.ask("leads", &leads) == nil && leads
}

// runNode is the main function of a member's process. It responds to the driver's questions until
// its standard input ends.
func runNode(id, dir, peers string) error {
	peers, secured := strings.CutSuffix(peers, securedSuffix)
	list := make(map[string]string)
	for p := range strings.SplitSeq(peers, ",") {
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
	p := &probe{node: n}
	defer p.running.Wait()
	ctx, stopProbe := context.WithCancel(context.Background())
	defer stopProbe()
	answerQuestions(func(question string) (any, error) {
		switch question {
		case "start probe":
			p.start(ctx, id)
			return n.Status().Term, nil
		case "read probe":
			return p.takeReport()
		}
		return answerNodeQuestion(n, question)
	})
	return nil
}

// answerQuestions prints one line for each line of standard input, until the input ends.
func answerQuestions(answerTo func(question string) (any, error)) {
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		answer, err := answerTo(in.Text())
		if err != nil {
			answer = fmt.Sprint("error ", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
		fmt.Println(answer)
	}
}

func answerNodeQuestion(n *chubby.Node, question string) (answer any, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var sessions int
	switch question {
	case "ready":
		return true, n.WaitReady(ctx)
	case "cpu":
		return int64(cputime.Used()), nil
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
