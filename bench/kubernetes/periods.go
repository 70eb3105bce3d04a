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

// now is the time that all processes of this machine share.
func now() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		panic(err) // Linux has this clock
	}
	return time.Duration(t.Nano())
}

// leaderPath is the election of the pods.
const leaderPath = "/bench/leader"

// campaign leads whenever it can until ctx ends, and prints when its function begins and ends.
func campaign(ctx context.Context, run func(context.Context, string, []byte, func(context.Context, *chubby.Leadership) error, ...chubby.LockOption) error) error {
	err := run(ctx, leaderPath, nil, func(ctx context.Context, l *chubby.Leadership) error {
		fmt.Fprintln(os.Stdout, "leads", int64(now()), l.Sequencer())
		<-ctx.Done()
		fmt.Fprintln(os.Stdout, "ends", int64(now()))
		return nil
	})
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// period is a time in which a pod's function for leaders ran.
type period struct {
	pod      string
	from, to time.Duration // to is 0 while it runs
}

// periods are all that there were.
type periods struct {
	mu   sync.Mutex
	list []period
}

// heard takes a line that a pod has printed.
func (r *periods) heard(pod, line string) {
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
		r.end(pod, at)
	}
}

// died means that the pod's process is over, in whatever way.
func (r *periods) died(pod string) { r.end(pod, now()) }

func (r *periods) end(pod string, at time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.list {
		if r.list[i].pod == pod && r.list[i].to == 0 {
			r.list[i].to = at
		}
	}
}

// leader says who leads now, if it is one.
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

// since judges the time from then to now: how many led, and the longest time in which nobody did. Two at once are an error.
func (r *periods) since(then time.Duration) (leaders int, longest time.Duration, err error) {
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
