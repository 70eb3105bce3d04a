package environ

import (
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Value returns the text of a variable as all readers take it: without the blanks around it. It
// refuses a text that still has ${NAME} or $(NAME) in it.
func Value(raw string) (string, error) {
	text := strings.TrimSpace(raw)
	if unexpanded.MatchString(text) {
		return "", fmt.Errorf("%q still has a variable in it; Kubernetes fills in only those that stand "+
			"earlier in the list, as $(NAME), and systemd none in its files", text)
	}
	return text, nil
}

var (
	comment      = regexp.MustCompile(`^#|\s[#;]`)
	quotes       = regexp.MustCompile(`^["'“”„‘’]|["'“”‘’]$`)
	bareVariable = regexp.MustCompile(`\$[A-Za-z_]\w*`)
	home         = regexp.MustCompile(`^~|/~(/|$)`)
)

// CheckLiteral returns an error if text looks as if it was written for a shell, and no shell has
// read it. The files of systemd, docker and Kubernetes pass comments, quotes, $NAME and ~ on as
// they are. Such a text is a legal name, so the caller decides what follows from the error.
func CheckLiteral(text string) error {
	if _, err := Value(text); err != nil {
		return err
	}
	switch {
	case comment.MatchString(text):
		return fmt.Errorf("%q has a comment in it; put the comment on a line of its own", text)
	case quotes.MatchString(text):
		return fmt.Errorf("%s: leave the quotes out; docker's --env-file makes them part of the value", text)
	case bareVariable.MatchString(text):
		return fmt.Errorf("%q still has the variable %s in it, which only a shell fills in; write its value",
			text, bareVariable.FindString(text))
	case home.MatchString(text):
		return fmt.Errorf("%q has a ~, which only a shell replaces; write the whole path", text)
	}
	return nil
}

// NearMiss returns the one of names that typed is probably a misspelling of, or "". It is stricter
// than Nearest, because it decides whether a variable is refused, and not only what a hint says.
// Pass the names without their common prefix.
func NearMiss(typed string, names []string) string {
	typed = strings.ToUpper(typed)
	for _, name := range names {
		edits := distance(typed, name)
		switch {
		case strings.ReplaceAll(typed, "_", "") == strings.ReplaceAll(name, "_", ""):
			return name
		case len(name) < 3 || len(typed) < 3 || typed[0] != name[0]:
			// One letter makes another word of a short name.
		case edits == 1, letters(typed) == letters(name), edits == 2 && min(len(typed), len(name)) >= 5:
			return name
		}
	}
	return ""
}

var days = regexp.MustCompile(`^([+-]?)(\d+(?:\.\d+)?)d(\d.*)?$`)

// ParseDuration is time.ParseDuration with one more unit, which comes first: "30d" and "1d12h". A
// day is 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	parts := days.FindStringSubmatch(text)
	if parts == nil {
		return time.ParseDuration(text)
	}
	sign, count, rest := parts[1], parts[2], parts[3]
	hours, err := time.ParseDuration(count + "h")
	if err != nil || hours > math.MaxInt64/24 {
		return 0, errors.New("too many days")
	}
	return time.ParseDuration(sign + strconv.FormatInt(int64(24*hours), 10) + "ns" + rest)
}

// CheckNewDir is CheckLiteral for a data directory. A directory that exists is meant as it is
// written, so the cell in it opens, and mkdir makes any name usable.
func CheckNewDir(dir string) error {
	cause := CheckLiteral(dir)
	if cause == nil {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	return fmt.Errorf("%w. If you mean this very name, make the directory first", cause)
}
