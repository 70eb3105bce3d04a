// Aged measures what a long history costs a cell: the time of restarts at the worst moment before a
// snapshot, and the speed of writes across several snapshots. See README.md.
//
// Usage, from the root of the repository:
//
//	go run ./bench/aged [-callers 64] [-cycles 700000] [-rounds 3] [-rest 0] [-aim=false] [-dir path]
//	go run ./bench/aged -writes 20s [-callers 64] [-state 10240] [-value 100]
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// options are the flags.
type options struct {
	dir                     string
	callers, cycles, rounds int
	aim                     bool
	rest, writes            time.Duration
	stateKiB, valueBytes    int
}

func main() {
	var o options
	flag.StringVar(&o.dir, "dir", "", "keep the cell in this directory, and continue with the cell that is there")
	flag.IntVar(&o.callers, "callers", 64, "concurrent callers")
	flag.IntVar(&o.cycles, "cycles", 700_000, "lock cycles that age the cell; 0 measures a new cell")
	flag.IntVar(&o.rounds, "rounds", 3, "how often each restart is measured")
	flag.BoolVar(&o.aim, "aim", true, "add lock cycles before each restart, until a snapshot is almost due")
	flag.DurationVar(&o.rest, "rest", 3*time.Second, "with -aim: idle time after a snapshot; 0 keeps the cell saturated")
	flag.DurationVar(&o.writes, "writes", 0, "measure writes for this long, instead of restarts")
	flag.IntVar(&o.stateKiB, "state", 1, "with -writes: keys of 1 KiB that are stored first")
	flag.IntVar(&o.valueBytes, "value", 100, "with -writes: bytes of each value; 0 measures lock cycles")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "aged:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) (err error) {
	if o.callers < 1 {
		return fmt.Errorf("-callers %d: use at least 1", o.callers)
	}
	if o.dir == "" {
		if o.dir, err = os.MkdirTemp("", "chubby-aged-"); err != nil {
			return err
		}
		defer os.RemoveAll(o.dir)
	}
	c, err := newCell(o.dir, o.callers)
	if err != nil {
		return err
	}
	defer c.stop(0, 1, 2)
	if err := c.start(ctx, 0, 1, 2); err != nil {
		return err
	}
	if o.writes > 0 {
		return measureWrites(ctx, c, o)
	}
	return measureRestarts(ctx, c, o)
}
