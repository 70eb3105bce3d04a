//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/chubbygo/chubby"
)

// now returns the time of a monotonic clock that all processes of this machine share.
func now() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		panic(err) // Linux has this clock
	}
	return time.Duration(t.Nano())
}

// leaderPath is the path of the election in which the pods take part.
const leaderPath = "/bench/leader"

// runLeaderFunc is the method RunLeader of a Node or a Client.
type runLeaderFunc func(
	context.Context, string, []byte, func(context.Context, *chubby.Leadership) error, ...chubby.LockOption,
) error

// campaign takes part in the election until ctx ends, and prints when each leadership begins and
// ends.
func campaign(ctx context.Context, run runLeaderFunc) error {
	err := run(ctx, leaderPath, nil, func(ctx context.Context, l *chubby.Leadership) error {
		fmt.Fprintln(os.Stdout, "leads", int64(now()), l.Sequencer())
		<-ctx.Done()
		fmt.Fprintln(os.Stdout, "ends", int64(now()))
		return nil
	}, chubby.Priority(0))
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// period is a time in which a pod led the service.
type period struct {
	pod      string
	from, to time.Duration // to is 0 while the pod leads
}

// periods records all times in which pods have led.
type periods struct {
	mu   sync.Mutex
	list []period
}

// recordLine records the beginning or end of a leadership, if a pod's line of output reports one.
func (r *periods) recordLine(pod, line string) {
	var at time.Duration
	word, rest, _ := strings.Cut(line, " ")
	if _, err := fmt.Sscan(rest, &at); err != nil {
		return
	}
	switch word {
	case "leads":
		r.mu.Lock()
		defer r.mu.Unlock()
		r.list = append(r.list, period{pod: pod, from: at})
	case "ends":
		r.endPeriod(pod, at)
	}
}

// recordExit ends the leadership of a pod whose process has exited, or is about to get SIGKILL.
// The kernel closes the sockets before it reports the exit, so a successor can lead before that report.
func (r *periods) recordExit(pod string) { r.endPeriod(pod, now()) }

func (r *periods) endPeriod(pod string, at time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.list {
		if r.list[i].pod == pod && r.list[i].to == 0 {
			r.list[i].to = at
		}
	}
}

// leader returns the pod that leads now, or an error unless exactly one does.
func (r *periods) leader() (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var who []string
	for _, one := range r.list {
		if one.to == 0 {
			who = append(who, one.pod)
		}
	}
	if len(who) != 1 {
		return "", fmt.Errorf("%d pods lead: %q", len(who), who)
	}
	return who[0], nil
}

// summarizeSince returns how many leaders there were since then, and the longest time without one.
// Two leaders at once are an error.
func (r *periods) summarizeSince(then time.Duration) (leaders int, longest time.Duration, err error) {
	r.mu.Lock()
	list := slices.Clone(r.list)
	r.mu.Unlock()
	end := now()
	slices.SortFunc(list, func(a, b period) int { return int(a.from - b.from) })
	last := period{to: then}
	for _, next := range list {
		if next.to == 0 {
			next.to = end
		}
		if next.to < then {
			continue
		}
		if last.pod != "" && next.from < last.to {
			err = errors.Join(err, fmt.Errorf("two leaders for %v: %s and %s", last.to-next.from, last.pod, next.pod))
		}
		leaders++
		longest = max(longest, next.from-last.to)
		if next.to > last.to {
			last = next
		}
	}
	return leaders, max(longest, end-last.to), err
}
