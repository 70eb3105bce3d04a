// Command worlds looks for hangs and slowdowns that occur while a network or disk is poor. A seed draws
// links, disks and a job, and every call must return within a multiple of what that hardware needs.
//
//	go -C internal/test/robust run ./worlds [flags]
//
// README.md explains the flags and the verdicts.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

// request is what the command line asks for.
type request struct {
	seeds, changes   string
	commit, against  string
	parallel         int
	replay, failFast bool
	verbose, log     bool
}

func main() {
	var r request
	flag.StringVar(&r.seeds, "seeds", "short", `the list "short" or "long", or seeds as in "1-300 412"; seed 0 is the plain world`)
	flag.StringVar(&r.changes, "set", "", `changes to each world, as in "loss=0 rtt=40ms"`)
	flag.StringVar(&r.commit, "commit", "", "judge this commit instead of the checkout")
	flag.StringVar(&r.against, "against", "", "compare with this commit")
	flag.IntVar(&r.parallel, "parallel", runtime.GOMAXPROCS(0), "how many worlds to play at once")
	flag.BoolVar(&r.replay, "replay", true, "make each play repeatable, if the installed Go allows it")
	flag.BoolVar(&r.failFast, "failfast", false, "stop after the first bad world")
	flag.BoolVar(&r.verbose, "v", false, "print the good worlds too")
	flag.BoolVar(&r.log, "log", false, "print chubby's log, and the stacks at a failure")
	flag.Parse()
	if flag.NArg() > 0 || r.parallel < 1 {
		flag.Usage()
		os.Exit(2)
	}
	if err := r.run(); err != nil {
		fmt.Fprintln(os.Stderr, "worlds:", err)
		os.Exit(1)
	}
}

func (r request) run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	worlds, err := chooseWorlds(r.seeds, r.changes)
	if err != nil {
		return err
	}
	b, err := newBuilder(ctx, r.replay)
	if err != nil {
		return err
	}
	defer b.close()
	path, err := b.build(ctx, r.commit)
	if err != nil {
		return err
	}
	subject := binary{path: path, log: r.log}
	if r.against == "" {
		return r.judgeAll(ctx, worlds, checker{subject})
	}
	if path, err = b.build(ctx, r.against); err != nil {
		return err
	}
	return r.judgeAll(ctx, worlds, comparer{before: binary{path: path, log: r.log}, after: subject})
}

// judgeAll prints the verdicts, and fails if one is bad.
func (r request) judgeAll(ctx context.Context, worlds []world.World, j judge) error {
	var workers sync.WaitGroup
	var judged, bad atomic.Int64
	queue := make(chan world.World, len(worlds))
	for _, w := range worlds {
		queue <- w
	}
	close(queue)
	for range r.parallel {
		workers.Go(func() {
			for w := range queue {
				v, details, err := j.judge(ctx, w)
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					v, details = crashed, err.Error()
				}
				if v != good || r.verbose {
					fmt.Println(v, w, "|", details)
				}
				judged.Add(1)
				if v.isBad() {
					bad.Add(1)
				}
				if r.failFast && bad.Load() > 0 {
					return
				}
			}
		})
	}
	workers.Wait()
	fmt.Printf("%d of %d worlds are bad\n", bad.Load(), judged.Load())
	if bad.Load() > 0 {
		return errors.New("to study a world, add -seeds N -log; see internal/test/robust/worlds/README.md")
	}
	return ctx.Err()
}
