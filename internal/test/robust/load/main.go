// Load overloads a cell with many times its capacity. It reports the goodput compared with the
// peak, how quickly excess calls are rejected, the memory use, and whether sessions and locks
// survive.
//
// Usage, from the root of the repository:
//
//	go -C internal/test/robust run ./load [-times 10] [-for 60s] [-clients 3] ...
//
// Three nodes run in one process, use TCP over loopback and sync every write. The callers run in
// another process with a lower priority. The exit status is 1 if a limit is exceeded.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime/pprof"
	"time"
)

type options struct {
	times    float64
	length   time.Duration
	peak     time.Duration
	patience time.Duration
	callers  int
	sessions int
	clients  int
	size     int
	dir      string
	profile  string
}

func main() {
	var o options
	flag.Float64Var(&o.times, "times", 10, "what is offered, in peaks")
	flag.DurationVar(&o.length, "for", 60*time.Second, "how long")
	flag.DurationVar(&o.peak, "peak", 10*time.Second, "how long the peak is measured")
	flag.DurationVar(&o.patience, "patience", 2*time.Second, "how long a caller waits for its answer")
	flag.IntVar(&o.callers, "callers", 1000, "callers at the peak, each with one write at a time")
	flag.IntVar(&o.sessions, "sessions", 60, "sessions that hold a lock each meanwhile, with leases of 2 s")
	flag.IntVar(&o.clients, "clients", 3, "dialled clients that the callers share, and with it their sessions")
	flag.IntVar(&o.size, "size", 8192, "bytes in each write; small ones cost the callers more than the cell")
	flag.StringVar(&o.dir, "dir", "", "where the nodes' data go (default: the system's temporary directory)")
	flag.StringVar(&o.profile, "cpuprofile", "", "write a profile of the overload to this file")
	flag.Parse()
	if flag.Arg(0) == callersArgument {
		if err := call(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, "load: callers:", err)
			os.Exit(1)
		}
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		stop()
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) (err error) {
	dir, err := os.MkdirTemp(o.dir, "chubby-load-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	c, err := newCell(ctx, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	held, err := holdLocks(ctx, c.nodes, o.sessions)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, o.peak+o.length+o.patience+2*time.Minute)
	defer cancel()
	heap := watchHeap() // started here, so that the history that nodes keep counts in both measurements
	calling, peak, err := startCallers(ctx, work{
		Addrs: c.addrs, Clients: o.clients, Callers: o.callers, Size: o.size, Peak: o.peak, Times: o.times, Length: o.length, Patience: o.patience,
	})
	if err != nil {
		return fmt.Errorf("callers: %w", err)
	}
	before := heap.take()
	fmt.Printf("peak, with %d callers: %.0f writes/s of %d bytes; heap and stacks up to %d MiB\n", o.callers, peak, o.size, before>>20)

	if o.profile != "" {
		f, err := os.Create(o.profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
	}
	term := c.nodes[0].Status().Term
	t, err := calling.overload()
	if o.profile != "" {
		pprof.StopCPUProfile()
	}
	grown := heap.stop()
	if err != nil {
		return fmt.Errorf("callers: %w", err)
	}
	lost, shaken := held.count()
	goodput := float64(t.Done.Count) / o.length.Seconds()
	fmt.Printf("offered for %v: %.0f calls/s, %.1f times the peak\n\n", o.length, float64(t.Offered)/o.length.Seconds(), float64(t.Offered)/o.length.Seconds()/peak)
	fmt.Printf("%-22s %10s %10s %10s %10s\n", "", "calls", "median", "p99", "max")
	for _, l := range []struct {
		name string
		d    *times
	}{{"done", &t.Done}, {"refused: overloaded", &t.Refused}, {"gave up", &t.Late}} {
		fmt.Printf("%-22s %10d %10v %10v %10v\n", l.name, l.d.Count, l.d.at(0.5), l.d.at(0.99), l.d.at(1))
	}
	fmt.Printf("\n%-46s %14s %14s\n", "", "wanted", "got")
	missed := 0
	verdict := func(what, wanted, got string, ok bool) {
		word := "ok"
		if !ok {
			word = "MISSED"
			missed++
		}
		fmt.Printf("%-46s %14s %14s  %s\n", what, wanted, got, word)
	}
	verdict("load, in peaks", fmt.Sprintf(">= %.1f", 0.9*o.times), fmt.Sprintf("%.1f", float64(t.Offered)/o.length.Seconds()/peak), float64(t.Offered) >= 0.9*o.times*peak*o.length.Seconds())
	verdict("writes a second, of the peak", ">= 80 %", fmt.Sprintf("%.0f %%", 100*goodput/peak), goodput >= 0.8*peak)
	verdict("refusals, p99", "<= 10ms", t.Refused.at(0.99).String(), t.Refused.at(0.99) <= 10*time.Millisecond)
	verdict("heap and stacks, beyond the peak's", "<= 64 MiB", fmt.Sprintf("%d MiB", (int64(grown)-int64(before))>>20), grown <= before+64<<20)
	verdict(fmt.Sprintf("sessions lost, of %d", o.sessions), "0", fmt.Sprint(lost), lost == 0)
	verdict("answers that overload does not explain", "0", fmt.Sprint(t.Wrong), t.Wrong == 0)
	fmt.Printf("\n%d terms of cell leaders began meanwhile; %d of the sessions were in jeopardy at some time\n", c.nodes[0].Status().Term-term, shaken)
	if t.Wrong > 0 {
		fmt.Println("the first unexplained answer:", t.Example)
	}
	if missed > 0 {
		return fmt.Errorf("%d of the bounds were missed", missed)
	}
	return nil
}
