// Operations shows the life of a cell, with real processes, sockets and disks:
//
//	go run ./examples/operations
//
// One node becomes three. A machine is lost, and replaced. All nodes move to other addresses at once. Two of three machines
// are lost for good, and the survivor is recovered. All machines are lost, and a backup is restored. After each step every
// write that was acknowledged is on every node, and whoever held the lock before is refused: by the cell, and by the
// resource that the lock guards.
//
// Each step is a function of this file, and docs/members.md, docs/operations.md and docs/backups.md explain the steps.
// Nothing is left behind: the processes are ended and the directory is removed.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
)

func main() {
	var err error
	if os.Getenv(nodeEnv) != "" {
		err = runNode(os.Stdin, os.Stdout)
	} else {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		err = run(ctx, os.Stdout)
		stop()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "operations:", err)
		os.Exit(1)
	}
}

// operator has the machines, and an application that writes to the cell and holds a lock in it.
type operator struct {
	out   io.Writer
	dir   string
	nodes map[string]*process // those that run

	acked    int // writes 0 to acked-1 were acknowledged
	holder   string
	last     fence.Sequencer // the holder's
	resource fence.Guard     // what the lock guards: it refuses whoever is older than the newest it has seen
}

func run(ctx context.Context, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "chubby-operations")
	if err != nil {
		return err
	}
	o := &operator{out: out, dir: dir, nodes: make(map[string]*process)}
	defer func() {
		for _, p := range o.nodes {
			err = errors.Join(err, p.close())
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	for _, step := range []struct {
		title string
		do    func(context.Context) error
		next  string // who takes the lock afterwards
	}{
		{"One node becomes three, while it is written to.", o.grow, "c"},
		{"The machine of c is lost, and a new one takes its place, while the cell is written to.", o.replace, "d"},
		{"All nodes move to other addresses at once.", o.move, "a"},
		{"The machines of a and d are lost for good: no majority is left.", o.recover, "b"},
		{"All machines are lost, and there is a backup.", o.restore, "g"},
	} {
		fmt.Fprintln(out, step.title)
		err := step.do(ctx)
		if err == nil {
			err = o.verify(ctx)
		}
		if err == nil {
			err = o.lock(ctx, step.next)
		}
		if err != nil {
			return fmt.Errorf("%s %w", step.title, err)
		}
	}
	return nil
}

func (o *operator) say(format string, args ...any) { fmt.Fprintf(o.out, "  "+format+"\n", args...) }

// grow founds a cell, and has two more nodes join it. The first opens its directory without Join.
func (o *operator) grow(ctx context.Context) error {
	if err := o.start(ctx, "a"); err != nil {
		return err
	}
	return o.writing(ctx, "a", func() error {
		for _, id := range []string{"b", "c"} {
			if err := o.start(ctx, id); err != nil {
				return err
			}
		}
		return o.wantVoters(ctx, "a", "b", "c")
	})
}

// replace removes a member that will not come back, and has a new one join.
func (o *operator) replace(ctx context.Context) error {
	return o.writing(ctx, "a", func() error {
		if err := o.lose("c"); err != nil {
			return err
		}
		if _, err := o.ask(ctx, "a", request{Op: "remove", ID: "c"}); err != nil {
			return err
		}
		if err := o.start(ctx, "d"); err != nil {
			return err
		}
		return o.wantVoters(ctx, "a", "b", "d")
	})
}

// move closes all nodes and opens them elsewhere. They find each other by the addresses in Join.
func (o *operator) move(ctx context.Context) error {
	for _, id := range []string{"a", "b", "d"} {
		if err := o.close(id); err != nil {
			return err
		}
	}
	if err := o.start(ctx, "a", "b", "d"); err != nil {
		return err
	}
	return o.wantVoters(ctx, "a", "b", "d")
}

// recover makes a cell of the one survivor, which others then join with empty directories.
func (o *operator) recover(ctx context.Context) error {
	if err := o.write(ctx, o.nodes["a"], 100); err != nil {
		return err
	}
	// A read on b waits until b has everything. Without it, what had been acknowledged by a and d alone would be lost.
	if _, err := o.ask(ctx, "b", request{Op: "count"}); err != nil {
		return err
	}
	if err := errors.Join(o.lose("a"), o.lose("d"), o.close("b")); err != nil {
		return err
	}
	if err := chubby.Recover(o.data("b")); err != nil {
		return err
	}
	for _, id := range []string{"b", "e", "f"} {
		if err := o.start(ctx, id); err != nil {
			return err
		}
	}
	return o.wantVoters(ctx, "b", "e", "f")
}

// restore makes a cell of a backup, which others then join with empty directories.
func (o *operator) restore(ctx context.Context) error {
	if err := o.write(ctx, o.nodes["b"], 100); err != nil {
		return err
	}
	file := filepath.Join(o.dir, "backup")
	if _, err := o.ask(ctx, "f", request{Op: "backup", File: file}); err != nil {
		return err
	}
	if err := errors.Join(o.lose("b"), o.lose("e"), o.lose("f")); err != nil {
		return err
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	if err := errors.Join(chubby.Restore(f, chubby.Options{ID: "g", Dir: o.data("g")}), f.Close()); err != nil {
		return err
	}
	for _, id := range []string{"g", "h", "i"} {
		if err := o.start(ctx, id); err != nil {
			return err
		}
	}
	return o.wantVoters(ctx, "g", "h", "i")
}

// verify looks for every acknowledged write on every node.
func (o *operator) verify(ctx context.Context) error {
	for id := range o.nodes {
		r, err := o.ask(ctx, id, request{Op: "count"})
		if err != nil {
			return err
		}
		if r.Count != o.acked || o.acked == 0 {
			return fmt.Errorf("node %s has %d writes, %d were acknowledged", id, r.Count, o.acked)
		}
	}
	o.say("all %d acknowledged writes are on every node", o.acked)
	return nil
}

// lock gives the lock to a client of another node, and shows that the last holder is refused from then on.
func (o *operator) lock(ctx context.Context, id string) error {
	if o.nodes[o.holder] != nil { // else its session ends by itself
		if _, err := o.ask(ctx, o.holder, request{Op: "unlock"}); err != nil {
			return err
		}
	}
	r, err := o.ask(ctx, id, request{Op: "lock"})
	if err != nil {
		return err
	}
	now, err := fence.Parse(r.Sequencer)
	if err != nil {
		return err
	}
	if err := o.resource.Check(now); err != nil {
		return fmt.Errorf("the resource refuses the holder: %w", err)
	}
	if o.holder == "" {
		o.say("%s took the lock", id)
	} else {
		r, err := o.ask(ctx, id, request{Op: "check", Sequencer: o.last.String()})
		if err != nil {
			return err
		}
		if !r.Stale || !errors.Is(o.resource.Check(o.last), fence.ErrStale) {
			return fmt.Errorf("%v is good beside %v", o.last, now)
		}
		o.say("%s took the lock; %s, which had it, is refused by the cell and by the resource", id, o.holder)
	}
	o.holder, o.last = id, now
	return nil
}

// wantVoters waits until exactly these vote, at the addresses that they have.
func (o *operator) wantVoters(ctx context.Context, ids ...string) error {
	var want []string
	for _, id := range ids {
		want = append(want, id+"="+o.nodes[id].addr)
	}
	for deadline := time.Now().Add(patience); ; {
		r, err := o.ask(ctx, ids[0], request{Op: "voters"})
		if err != nil {
			return err
		}
		if slices.Equal(r.Voters, want) {
			o.say("the voters are %s", strings.Join(ids, ", "))
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("after %v the voters are %q, want %q", patience, r.Voters, want)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// writing writes through a node while f runs.
func (o *operator) writing(ctx context.Context, id string, f func() error) error {
	p, stop, done := o.nodes[id], make(chan struct{}), make(chan error)
	go func() {
		var err error
		for err == nil {
			select {
			case <-stop:
				done <- nil
				return
			default:
				err = o.write(ctx, p, 1)
			}
		}
		<-stop
		done <- err
	}()
	err := f()
	close(stop)
	return errors.Join(err, <-done)
}

func (o *operator) write(ctx context.Context, p *process, n int) error {
	for range n {
		if _, err := p.ask(ctx, request{Op: "set", ID: fmt.Sprint(o.acked)}); err != nil {
			return err
		}
		o.acked++
	}
	return nil
}
