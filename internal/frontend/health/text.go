package health

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Plain makes text of others safe to show on a terminal or a page: what would move the cursor, change colours, break the line or
// turn the writing round is written as Go writes it in strings.
func Plain(s string) string {
	harmless := func(r rune) bool { return r != utf8.RuneError && unicode.IsPrint(r) }
	if strings.IndexFunc(s, func(r rune) bool { return !harmless(r) }) < 0 {
		return s
	}
	var b strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		if harmless(r) {
			b.WriteString(s[:n])
		} else {
			q := strconv.QuoteToASCII(s[:n])
			b.WriteString(q[1 : len(q)-1])
		}
		s = s[n:]
	}
	return b.String()
}

// Quote gives words as a POSIX shell takes them, and as can be shown: as they are where that is possible, else in quotes.
func Quote(words ...string) string {
	var b strings.Builder
	for i, w := range words {
		if i > 0 {
			b.WriteByte(' ')
		}
		switch {
		case w != "" && strings.IndexFunc(w, special) < 0:
			b.WriteString(w)
		case Plain(w) == w:
			b.WriteString("'" + strings.ReplaceAll(w, "'", `'\''`) + "'")
		default:
			b.WriteString("$'")
			for _, c := range []byte(w) {
				if c >= ' ' && c <= '~' && c != '\'' && c != '\\' {
					b.WriteByte(c)
				} else {
					fmt.Fprintf(&b, `\%03o`, c)
				}
			}
			b.WriteString("'")
		}
	}
	return b.String()
}

// special reports whether a shell might take a character for something else than itself.
func special(r rune) bool {
	return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_@%+=:,./-", r))
}

// command gives a command line with words of users at its end.
func (v View) command(name string, args ...string) string {
	line := v.Command + " " + name
	for _, a := range args {
		if strings.HasPrefix(a, "-") {
			line += " --" // or it would be a flag
			break
		}
	}
	if len(args) > 0 {
		line += " " + Quote(args...)
	}
	return line
}

// span gives a time as people say it, in its two greatest units.
func span(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < time.Second:
		return fmt.Sprint(max(d, 0).Milliseconds(), " ms")
	case d < time.Minute:
		return pair(0, "", int64(d/time.Second), "s")
	case d < time.Hour:
		return pair(int64(d/time.Minute), "m", int64(d%time.Minute/time.Second), "s")
	case d < day:
		return pair(int64(d/time.Hour), "h", int64(d%time.Hour/time.Minute), "m")
	}
	return pair(int64(d/day), "d", int64(d%day/time.Hour), "h")
}

func pair(a int64, x string, b int64, y string) string {
	switch {
	case a == 0:
		return fmt.Sprint(b, y)
	case b == 0:
		return fmt.Sprint(a, x)
	}
	return fmt.Sprint(a, x, b, y)
}

// size gives a number of bytes.
func size(n int64) string {
	units := []string{"kB", "MB", "GB", "TB", "PB", "EB"}
	if n < 1000 {
		return fmt.Sprintf("%d bytes", n)
	}
	f, i := float64(n)/1000, 0
	for f >= 999.5 && i < len(units)-1 {
		f, i = f/1000, i+1
	}
	if f < 9.95 {
		return fmt.Sprintf("%.1f %s", f, units[i])
	}
	return fmt.Sprintf("%.0f %s", f, units[i])
}

func number(n int) string { return strconv.Itoa(n) }

func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return number(n) + " " + many
}

// list joins names as a sentence does.
func list(names []string) string {
	var b strings.Builder
	for i, name := range names {
		switch {
		case i == 0:
		case i == len(names)-1:
			b.WriteString(" and ")
		default:
			b.WriteString(", ")
		}
		b.WriteString(Plain(name))
	}
	return b.String()
}

// verb gives the form that belongs to a list.
func verb(names []string, one, many string) string {
	if len(names) == 1 {
		return one
	}
	return many
}
