// Package environ reads settings from environment variables.
//
// It accepts the forms that are usual with Kubernetes, systemd and shells: empty for "not set", lists over several lines, "5m" and "64MiB".
// It refuses what it does not understand and names the variable, because a silently ignored setting is noticed only in an outage.
package environ

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Var is one setting.
type Var struct {
	Name string                  // with the prefix
	Set  func(text string) error // takes the trimmed text, which is not empty; its error says what to write instead

	// Literal lets a text with ${NAME} through to Set. The caller then judges it with CheckLiteral.
	Literal bool
}

// ErrUnknown means that a variable begins like a setting and is none.
var ErrUnknown = errors.New("there is no such setting")

// Read gives the variables of env, which is like os.Environ, to vars. Those whose names begin with prefix must be among vars or
// others, or be made by Kubernetes, which gives each container the addresses of every Service in its namespace under such names.
// The errors are joined, and each is ErrBadOptions and names its variable. Those of variables that are not known are ErrUnknown, too.
func Read(env []string, prefix string, vars []Var, others ...string) error {
	var errs []error
	bad := func(name string, why error) {
		errs = append(errs, fmt.Errorf("%w: %s: %w", fault.ErrBadOptions, name, why))
	}
	for _, line := range env {
		name, text, _ := strings.Cut(line, "=")
		if !strings.HasPrefix(name, prefix) || slices.Contains(others, name) || ofService.MatchString(name) {
			continue
		}
		text = strings.TrimSpace(text)
		_, unfilled := Value(text)
		i := slices.IndexFunc(vars, func(v Var) bool { return v.Name == name })
		switch {
		case i < 0:
			why := ErrUnknown
			if near := nearest(name, vars, others); near != "" {
				why = fmt.Errorf("%w; is it %s?", why, near)
			}
			bad(name, why)
		case text == "":
		case unfilled != nil && !vars[i].Literal:
			bad(name, unfilled)
		default:
			if err := vars[i].Set(text); err != nil {
				bad(name, err)
			}
		}
	}
	return errors.Join(errs...)
}

var (
	// ofService matches NAME_SERVICE_HOST, NAME_SERVICE_PORT, NAME_SERVICE_PORT_HTTP, NAME_PORT, NAME_PORT_80_TCP, and _PROTO, _PORT
	// and _ADDR of that. No setting ends like one.
	ofService  = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT(_[0-9]+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$`)
	unexpanded = regexp.MustCompile(`\$(\(\w+\)|\{\w+\})`)
)

// nearest gives the name that was probably meant, or "".
func nearest(name string, vars []Var, others []string) string {
	var known []string
	for _, v := range vars {
		known = append(known, v.Name)
	}
	return Nearest(name, append(known, others...))
}

// Nearest gives the one of some names that somebody probably meant who typed another word, or "".
func Nearest(typed string, names []string) string {
	best, least := "", min(3, (len(typed)+1)/2)
	for _, name := range names {
		d := distance(typed, name)
		if letters(typed) == letters(name) {
			d = 1 // in another order
		}
		if d < least {
			best, least = name, d
		}
	}
	return best
}

// letters gives those of a word in the order of the alphabet.
func letters(word string) string {
	b := []byte(word)
	slices.Sort(b)
	return string(b)
}

// distance counts the letters to put in, leave out or change to make b of a.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			change := diagonal
			if a[i] != b[j] {
				change++
			}
			diagonal = row[j+1]
			row[j+1] = min(change, row[j]+1, diagonal+1)
		}
	}
	return row[len(b)]
}

// Text takes the text as it is.
func Text(to *string) func(string) error {
	return func(s string) error { *to = s; return nil }
}

// Place takes the name of a file or an address, where quotes cannot be meant.
func Place(to *string) func(string) error {
	return func(s string) error { *to = s; return unquoted(s) }
}

// unquoted refuses a text between quotes. Shells and systemd take them away; with docker's they would name another place, and a
// container would keep its data in itself.
func unquoted(s string) error {
	if n := len(s); n > 1 && s[0] == s[n-1] && (s[0] == '"' || s[0] == '\'') {
		return fmt.Errorf("%s: leave the quotes out; docker's --env-file makes them part of the value", s)
	}
	return nil
}

// Bool takes true and false, and what people write for them.
func Bool(to *bool) func(string) error {
	return func(s string) error {
		switch strings.ToLower(s) {
		case "true", "t", "yes", "on", "1":
			*to = true
		case "false", "f", "no", "off", "0":
			*to = false
		default:
			return fmt.Errorf("%q: use true or false", s)
		}
		return nil
	}
}

// Duration takes "5m", "1.5s" and "2d".
func Duration(to *time.Duration) func(string) error {
	return func(s string) error {
		d, err := ParseDuration(s)
		if err != nil {
			return fmt.Errorf("%q: use a time with its unit, as 200ms, 12s or 5m", s)
		}
		*to = d
		return nil
	}
}

// Number takes a whole number, which may be one of bytes: "64MiB" is 67108864.
func Number[T int | int64](to *T) func(string) error {
	return func(s string) error {
		digits, shift := s, 0
		for _, unit := range []struct {
			names []string
			shift int
		}{{[]string{"KiB", "Ki"}, 10}, {[]string{"MiB", "Mi"}, 20}, {[]string{"GiB", "Gi"}, 30}} {
			for _, name := range unit.names {
				if rest, ok := strings.CutSuffix(s, name); ok {
					digits, shift = strings.TrimSpace(rest), unit.shift
					break
				}
			}
		}
		n, err := strconv.ParseInt(digits, 10, 64)
		if v := T(n << shift); err == nil && int64(v)>>shift == n {
			*to = v
			return nil
		}
		return fmt.Errorf("%q: use a whole number, for bytes also as in 64MiB", s)
	}
}

// Count takes how many of something there are. Whoever writes 0 may mean that there are none, or that nobody knows.
func Count(to *int) func(string) error {
	return func(s string) error {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			return fmt.Errorf("%q: use a whole number from 1 on, or leave it out", s)
		}
		*to = n
		return nil
	}
}

// List takes items with commas between them.
func List(to *[]string) func(string) error {
	return func(s string) error {
		*to = items(s)
		return unquoted(s)
	}
}

func items(s string) []string {
	var list []string
	for item := range strings.SplitSeq(s, ",") {
		if item = strings.TrimSpace(item); item != "" {
			list = append(list, item)
		}
	}
	return list
}

// Addrs takes "web-0=10.0.0.1:8900,web-1=10.0.0.2:8900".
func Addrs(to *map[string]string) func(string) error {
	return func(s string) error {
		if err := unquoted(s); err != nil {
			return err
		}
		all := make(map[string]string)
		for _, item := range items(s) {
			id, addr, ok := strings.Cut(item, "=")
			id, addr = strings.TrimSpace(id), strings.TrimSpace(addr)
			switch _, twice := all[id]; {
			case !ok || id == "" || addr == "" || strings.ContainsAny(addr, "= \t\r\n"):
				return fmt.Errorf("%q: use id=host:port, with commas between the members", item)
			case twice:
				return fmt.Errorf("%s is listed twice", id)
			}
			all[id] = addr
		}
		*to = all
		return nil
	}
}

// Word takes one of the words, in any letter case.
func Word[T any](to *T, words map[string]T) func(string) error {
	return func(s string) error {
		v, ok := words[strings.ToLower(s)]
		if !ok {
			var known []string
			for w := range words {
				known = append(known, w)
			}
			slices.Sort(known)
			return fmt.Errorf("%q: use one of %s", s, strings.Join(known, ", "))
		}
		*to = v
		return nil
	}
}
