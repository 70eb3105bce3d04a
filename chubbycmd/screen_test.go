package chubbycmd

import (
	"strings"
	"testing"
)

// A status report that refreshes in a terminal is cut to fit the window, so that the line with the
// cell's health stays visible.
func TestPageIsCutToFitTerminal(t *testing.T) {
	const report = "HEALTHY  all is well\nnext  a command that is longer than a row\n"
	const more = "\n/a/long/path/of/a/lock  holder\n/b  holder\n/c  holder\n"
	for _, c := range []struct {
		columns, rows int
		want          string
	}{
		{0, 0, report + more},
		{80, 7, report + more},
		{80, 6, report + "\n/a/long/path/of/a/lock  holder\n(2 more lines need a larger window)\n"},
		{20, 24, report + "\n/a/long/path/of/a/l>\n/b  holder\n/c  holder\n"},
		{20, 6, report + "(4 more lines need >\n"},
		{10, 3, "HEALTHY  >\n(5 more l>\n"},
	} {
		if got := fitScreen(report, more, c.columns, c.rows); got != c.want {
			t.Errorf("%d by %d:\n%s\nwant\n%s", c.columns, c.rows, got, c.want)
		}
	}
	for columns := 2; columns < 50; columns++ {
		for rows := 3; rows < 12; rows++ {
			used := 0
			for line := range strings.Lines(fitScreen("健康 "+report, more+"/注文/注文/注文\n", columns, rows)) {
				used += countRows(strings.TrimSuffix(line, "\n"), columns)
			}
			if used >= rows {
				t.Errorf("%d by %d: %d rows", columns, rows, used)
			}
		}
	}
}
