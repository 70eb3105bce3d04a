package chubbycmd

import (
	"fmt"
	"strings"
)

// fitScreen returns as much of a page as a terminal shows without scrolling, so that the first line
// stays in view. Long lines in report wrap, because they contain commands to copy. Long lines in
// more are cut at the edge. The last row stays free for the cursor. A size of 0 means unknown.
func fitScreen(report, more string, columns, rows int) string {
	if columns < 2 || rows < 3 {
		return report + more
	}
	var lines []string
	for line := range strings.Lines(report) {
		lines = append(lines, strings.TrimSuffix(line, "\n"))
	}
	for line := range strings.Lines(more) {
		lines = append(lines, cutLine(strings.TrimSuffix(line, "\n"), columns))
	}
	needed := 0
	for _, line := range lines {
		needed += countRows(line, columns)
	}
	if needed < rows {
		return strings.Join(lines, "\n") + "\n"
	}

	free := rows - 2 // one row for the cursor, and one for the note about hidden lines
	for countRows(lines[0], columns) > free {
		lines[0] = cutLine(lines[0], textWidth(lines[0])-1)
	}
	shown := 0
	for ; countRows(lines[shown], columns) <= free; shown++ {
		free -= countRows(lines[shown], columns)
	}
	note := cutLine(fmt.Sprintf("(%d more lines need a larger window)", len(lines)-shown), columns)
	return strings.Join(lines[:shown], "\n") + "\n" + note + "\n"
}

// countRows returns how many rows of a terminal a line takes.
func countRows(line string, columns int) int {
	rows, used := 1, 0
	for _, r := range line {
		if used+runeWidth(r) > columns {
			rows, used = rows+1, 0
		}
		used += runeWidth(r)
	}
	return rows
}

// cutLine shortens a line to a width, and marks the cut with ">".
func cutLine(line string, width int) string {
	if textWidth(line) <= width {
		return line
	}
	used := 0
	for i, r := range line {
		used += runeWidth(r)
		if used >= width {
			return line[:i] + ">"
		}
	}
	return line
}

func textWidth(text string) (width int) {
	for _, r := range text {
		width += runeWidth(r)
	}
	return width
}

// runeWidth returns how many columns a character takes at most. The first wide character is U+1100.
func runeWidth(r rune) int {
	if r >= 0x1100 {
		return 2
	}
	return 1
}
