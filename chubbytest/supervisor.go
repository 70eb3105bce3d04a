package chubbytest

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
)

// restartDelay is the time from the exit of a replica to its restart.
const restartDelay = time.Second

// attachProcess is an option that creates the Process for a node that is being opened.
func (s *simulation) attachProcess(o *chubby.Options) {
	i, err := strconv.Atoi(strings.TrimPrefix(o.ID, "n"))
	if err != nil || i >= s.replicas {
		return // a node from Cell.Add has no replica
	}
	p := &Process{sim: s, index: i, name: o.ID, label: stacks.NewLabel()}
	p.life, p.die = context.WithCancel(context.Background())
	o.Hooks.Locks = observer{p}
	s.processes[i] = p
	s.lease = max(s.lease, cmp.Or(o.SessionLease, defaultLease))
}

// start runs Main in p, whose node has just been opened.
func (s *simulation) start(p *Process) {
	ctx, sigterm := context.WithCancel(p.life)
	p.Node, p.sigterm = s.cell.Node(p.index), sigterm
	s.mains.Add(1)
	go s.runMain(ctx, p)
}

func (s *simulation) runMain(ctx context.Context, p *Process) {
	p.label.Apply()
	defer s.mains.Add(-1)
	defer p.die()
	defer func() {
		if v := recover(); v != nil && !p.isDead() { // a dead process could not have got so far
			s.story.fail(fmt.Sprintf("%s panics: %v%s", p.name, v, stacks.Current().Where()), "")
		}
	}()
	err := s.service.Main(ctx, p)
	switch {
	case p.wait() != nil, ctx.Err() != nil:
	case err == nil:
		s.story.fail("Main of "+p.name+" returned nil, although nobody had asked it to stop",
			"A supervisor may not restart a process that exits with code 0. Campaign again, as RunLeader does, or return an error.")
	default:
		now := time.Now()
		p.exited.Store(&now)
		s.story.note("%s exits: %v", p.name, err)
	}
}

// supervise closes the nodes of replicas that have exited with an error, and restarts the replicas.
func (s *simulation) supervise() {
	for _, p := range s.processes {
		if exited := p.exited.Load(); exited != nil {
			s.restoreStore() // Otherwise all replicas could exit, and with mayLoseWrites lose confirmed writes.
			s.cell.Stop(p.index)
			if time.Since(*exited) >= restartDelay {
				s.restart(p)
			}
		}
	}
}

// restart replaces the dead process p, unless that has been done.
func (s *simulation) restart(p *Process) {
	if !s.hasFailed() && s.processes[p.index] == p {
		s.story.note("%s restarts", p.name)
		s.cell.Restart(p.index)
		s.start(s.processes[p.index])
	}
}
