//go:build linux

package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// printTables prints the results as Markdown, with a row for each system and a column for each
// fault.
func printTables(w io.Writer, results []result) {
	handOvers := filter(results, func(r result) bool { return !faultNamed(r.Fault).survivable })
	printTable(w, "Seconds until B has the lock:", handOvers, formatHandOver)

	survivable := filter(results, func(r result) bool { return faultNamed(r.Fault).survivable })
	printTable(w, "Whether A keeps a lock that it need not lose:", survivable, formatLoss)

	hasOverlap := make(map[string]bool) // by fault
	for _, r := range results {
		hasOverlap[r.Fault] = hasOverlap[r.Fault] || r.Overlap != nil
	}
	overlaps := filter(results, func(r result) bool { return hasOverlap[r.Fault] })
	printTable(w, "Seconds in which both believe that they hold the lock:", overlaps, formatOverlap)

	withTokens := filter(results, func(r result) bool { return r.Granted != nil && r.HolderToken != 0 })
	fenced := filter(withTokens, func(r result) bool { return r.WaiterToken > r.HolderToken })
	fmt.Fprintf(w, "B's fencing token was larger than A's in %d of %d hand-overs with tokens.\n",
		len(fenced), len(withTokens))

	var stalls []float64
	for _, r := range results {
		stalls = append(stalls, r.Stall)
	}
	slices.Sort(stalls)
	fmt.Fprintf(w, "%d runs. A's longest stall in a run was %s s in the median, and %s s at most.\n",
		len(results), formatSeconds(stalls[len(stalls)/2]), formatSeconds(slices.Max(stalls)))
}

// printTable prints the systems and faults that occur in results. formatCell gets the runs of one
// system under one fault.
func printTable(w io.Writer, title string, results []result, formatCell func(runs []result) string) {
	if len(results) == 0 {
		return
	}
	var columns []string
	for _, f := range allFaults() {
		if slices.ContainsFunc(results, func(r result) bool { return r.Fault == f.name }) {
			columns = append(columns, f.name)
		}
	}
	fmt.Fprintf(w, "%s\n\n| | %s |\n", title, strings.Join(columns, " | "))
	fmt.Fprintf(w, "|%s\n", strings.Repeat("---|", 1+len(columns)))
	for _, s := range allSystems() {
		ofSystem := filter(results, func(r result) bool { return r.System == s.name })
		if len(ofSystem) == 0 {
			continue
		}
		cells := make([]string, len(columns))
		for i, name := range columns {
			if runs := filter(ofSystem, func(r result) bool { return r.Fault == name }); len(runs) > 0 {
				cells[i] = formatCell(runs)
			}
		}
		fmt.Fprintf(w, "| %s | %s |\n", s.name, strings.Join(cells, " | "))
	}
	fmt.Fprintln(w)
}

func formatHandOver(runs []result) string {
	var times []float64
	for _, r := range runs {
		if r.Granted != nil {
			times = append(times, *r.Granted)
		}
	}
	if len(times) == 0 {
		return fmt.Sprintf("over %.0f", runs[0].Watched)
	}
	return formatRange(times) + formatShare(len(times), len(runs))
}

func formatLoss(runs []result) string {
	var doubts []float64
	var losses, stuck int
	for _, r := range runs {
		switch {
		case r.Granted != nil || r.Lost != nil:
			losses++
		case r.Stuck:
			stuck++
		case r.Doubt > 0:
			doubts = append(doubts, r.Doubt)
		}
	}
	var parts []string
	if losses > 0 {
		parts = append(parts, "**lost**"+formatShare(losses, len(runs)))
	}
	if stuck > 0 {
		parts = append(parts, "**stuck**"+formatShare(stuck, len(runs)))
	}
	if len(parts) == 0 {
		parts = append(parts, "kept")
	}
	if len(doubts) > 0 {
		parts = append(parts, formatRange(doubts)+" s in doubt"+formatShare(len(doubts), len(runs)))
	}
	return strings.Join(parts, ", ")
}

func formatOverlap(runs []result) string {
	var times []float64
	for _, r := range runs {
		if r.Overlap != nil {
			times = append(times, *r.Overlap)
		}
	}
	if len(times) == 0 {
		return "0"
	}
	return "**" + formatRange(times) + "**" + formatShare(len(times), len(runs))
}

// formatRange formats the least and the greatest of some times.
func formatRange(times []float64) string {
	least, greatest := formatSeconds(slices.Min(times)), formatSeconds(slices.Max(times))
	if least == greatest {
		return least
	}
	return least + " to " + greatest
}

func formatSeconds(s float64) string {
	switch {
	case s < 0.001:
		return "<0.001"
	case s < 0.095:
		return fmt.Sprintf("%.3f", s)
	case s < 0.95:
		return fmt.Sprintf("%.2f", s)
	}
	return fmt.Sprintf("%.1f", s)
}

// formatShare says in how many runs something happened. It returns "" if it happened in all.
func formatShare(some, all int) string {
	if some == all {
		return ""
	}
	return fmt.Sprintf(" (%d of %d)", some, all)
}

// filter returns a new slice with the results for which keep is true.
func filter(results []result, keep func(result) bool) []result {
	return slices.DeleteFunc(slices.Clone(results), func(r result) bool { return !keep(r) })
}
