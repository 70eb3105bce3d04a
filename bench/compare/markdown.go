package main

import (
	"fmt"
	"io"
	"math"
	"strings"
	"time"
)

// markdown prints the table of bench/README.md: a row for each workload, with the medians over the
// rounds. The first system is the reference. The best of the other systems is bold; variants of the
// reference do not count as others. The last column is the reference's advantage over that best
// system. In every row, even in a row of times, more than 1 means that the reference is better.
// With only one other system, nothing is bold, because bold would look like a win.
func markdown(out io.Writer, args []string, rounds [][]sample, workloads []workload, systems []string, fsync time.Duration) {
	fmt.Fprintf(out, "\n`go -C bench/compare run %s`, %s; "+
		"medians of %d rounds, operations per second or p50; a flush took %d µs.\n\n",
		strings.Join(append([]string{"."}, args...), " "), time.Now().Format("2 January 2006"), len(rounds), fsync.Microseconds())
	fmt.Fprint(out, "| Workload |")
	for _, name := range systems {
		fmt.Fprintf(out, " %s |", columnTitle(name))
	}
	fmt.Fprintf(out, " %s's advantage |\n", systems[0])
	fmt.Fprintln(out, "|"+strings.Repeat("---|", len(systems)+2))
	for _, w := range workloads {
		fmt.Fprintf(out, "| %s |", w.title)
		var figures []float64
		best := 0 // 0, the reference, means that no other system has a figure yet
		for i, name := range systems {
			f := medianFigure(rounds, w, name)
			figures = append(figures, f)
			isOther := !strings.HasPrefix(name, systems[0])
			if isOther && !math.IsNaN(f) && (best == 0 || (f < figures[best]) == w.latency) {
				best = i
			}
		}
		for i, f := range figures {
			text := w.formatFigure(f)
			if i == best && i > 0 && len(systems) > 2 {
				text = "**" + text + "**"
			}
			fmt.Fprintf(out, " %s |", text)
		}
		fmt.Fprintf(out, " %s |\n", formatAdvantage(rounds, w, systems[0], systems[best]))
	}
}

// formatAdvantage formats how many times as good one system is as another. It takes the median of
// the ratios within each round.
func formatAdvantage(rounds [][]sample, w workload, one, other string) string {
	var ratios []float64
	for _, round := range rounds {
		a, ok := find(round, one, w.name())
		b, okToo := find(round, other, w.name())
		switch {
		case !ok || !okToo || one == other:
		case w.latency:
			ratios = append(ratios, float64(b.p50)/float64(a.p50))
		default:
			ratios = append(ratios, a.opsPerSecond()/b.opsPerSecond())
		}
	}
	if len(ratios) == 0 {
		return "–"
	}
	return formatTwoDigits(median(ratios))
}

// medianFigure returns the median of a system's rounds, or NaN if all rounds failed.
func medianFigure(rounds [][]sample, w workload, system string) float64 {
	var figures []float64
	for _, round := range rounds {
		s, ok := find(round, system, w.name())
		switch {
		case !ok:
		case w.latency:
			figures = append(figures, milliseconds(s.p50))
		default:
			figures = append(figures, s.opsPerSecond())
		}
	}
	return median(figures)
}

func (w workload) formatFigure(figure float64) string {
	switch {
	case math.IsNaN(figure):
		return "–"
	case w.latency:
		return formatTwoDigits(figure) + " ms"
	}
	return thousands(int(math.Round(figure)))
}

// formatTwoDigits formats x with two significant digits, but keeps all digits before the point.
func formatTwoDigits(x float64) string {
	if x >= 10 {
		return fmt.Sprintf("%.0f", x)
	}
	return fmt.Sprintf("%#.2g", x)
}

// thousands writes 10000 as 10,000.
func thousands(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}

func columnTitle(system string) string {
	switch system {
	case "chubby-cached":
		return "chubby with `CacheBytes`"
	case "chubby-remote":
		return "chubby, remote"
	case "etcd":
		return "etcd " + version(etcdPath) + ", gRPC"
	case "etcd-inprocess":
		return "etcd, in process"
	case "raft":
		return "hashicorp/raft " + version(raftPath)
	case "dragonboat":
		return "dragonboat v4"
	}
	return system
}
