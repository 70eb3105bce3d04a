//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/cputime"
)

// maxTenfoldCost is how many times as much ten times the elections may cost.
const maxTenfoldCost = 15

// electionPlan says how to measure a service that has one election for each tenant.
type electionPlan struct {
	sizes []int // each ten times the one before
	// quiet is how long the cell must be without writes before the start counts as finished. A candidate
	// with a Priority writes again after 5 s.
	quiet time.Duration
	limit time.Duration // for all phases of one size
	// heartbeat is the HeartbeatTimeout, or 0 for the default. A cell takes several of them to bootstrap and to close.
	heartbeat time.Duration
}

// electionCosts are the costs of all replicas together.
type electionCosts struct {
	phases []cost  // start, failover and close, as far as they have finished
	live   float64 // bytes of heap and stacks that the start has added
}

// run prints a row for each size, without and with Priority.
func (p electionPlan) run(ctx context.Context, out io.Writer) error {
	fmt.Fprint(out, "\n| Elections | Start | Failover | Close | Memory of a replica |\n|---|---|---|---|---|\n")
	for _, mode := range []struct {
		name string
		opts []chubby.LockOption
	}{{"", nil}, {" with `Priority`", []chubby.LockOption{chubby.Priority(0)}}} {
		var smaller electionCosts
		for _, size := range p.sizes {
			costs, err := p.measure(ctx, size, mode.opts)
			if err != nil && !errors.Is(err, context.DeadlineExceeded) {
				return fmt.Errorf("%d elections%s: %w", size, mode.name, err)
			}
			printElectionRow(out, formatThousands(size)+mode.name, costs, smaller)
			smaller = costs
		}
	}
	return nil
}

// measure takes a new service through its phases. With an error, it returns the costs so far.
func (p electionPlan) measure(ctx context.Context, size int, opts []chubby.LockOption) (costs electionCosts, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.limit)
	defer cancel()
	s := &service{heartbeat: p.heartbeat, elections: size, opts: opts, failed: make(chan error, 1)}
	defer s.close()
	if err := s.open(ctx); err != nil {
		return costs, err
	}
	for i, phase := range []func() error{
		func() error { return s.start(ctx, p.quiet) },
		func() error { return s.failOver(ctx) },
		func() error { s.close(); return ctx.Err() },
	} {
		liveBefore, allocatedBefore := measureMemory()
		began := cputime.Used()
		if err := phase(); err != nil {
			return costs, err
		}
		used := cputime.Used() - began
		live, allocated := measureMemory()
		costs.phases = append(costs.phases, cost{cpu: used, bytes: allocated - allocatedBefore})
		if i == 0 {
			costs.live = live - liveBefore
		}
	}
	return costs, nil
}

// measureMemory collects the garbage, and returns the bytes that are in use and that were ever allocated.
func measureMemory() (live, allocated float64) {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc + m.StackInuse), float64(m.TotalAlloc)
}

// printElectionRow prints costs. A figure is bold if it is over maxTenfoldCost times that in smaller.
func printElectionRow(out io.Writer, name string, costs, smaller electionCosts) {
	formatMillions := func(x, before float64, unit string) string {
		text := formatNumber(x/1e6) + " " + unit
		if before > 0 && x > maxTenfoldCost*before {
			return "**" + text + "**"
		}
		return text
	}
	columns := []any{name, "unfinished", "unfinished", "unfinished", ""}
	for i, c := range costs.phases {
		var before cost
		if i < len(smaller.phases) {
			before = smaller.phases[i]
		}
		columns[1+i] = formatMillions(float64(c.cpu), float64(before.cpu), "ms") + ", " +
			formatMillions(c.bytes, before.bytes, "MB")
	}
	if len(costs.phases) > 0 {
		columns[4] = formatMillions(costs.live/replicaCount, smaller.live/replicaCount, "MB")
	}
	fmt.Fprintf(out, "| %s | %s | %s | %s | %s |\n", columns...)
}
