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

// Value returns the value of a variable without the white space around it. It refuses a value that
// still contains ${NAME} or $(NAME).
func Value(raw string) (string, error) {
	text := strings.TrimSpace(raw)
	if unexpandedVarPattern.MatchString(text) {
		return "", fmt.Errorf("%q still has a variable in it; Kubernetes expands only variables that are defined "+
			"earlier in the list and written as $(NAME), and systemd expands none in environment files", text)
	}
	return text, nil
}

var (
	commentPattern   = regexp.MustCompile(`^#|\s[#;]`)
	quotesPattern    = regexp.MustCompile(`^["'“”„‘’]|["'“”‘’]$`)
	bareVarPattern   = regexp.MustCompile(`\$[A-Za-z_]\w*`)
	specifierPattern = regexp.MustCompile(`%[A-Za-z]\b`)
	homeDirPattern   = regexp.MustCompile(`^~|/~(/|$)`)
)

// CheckLiteral returns an error if text seems to be written for a shell, but no shell has expanded
// it. The files of systemd, docker and Kubernetes pass comments, quotes, $NAME, %H and ~ on
// unchanged. Such a text is still a legal name, so the caller decides whether the error is fatal.
func CheckLiteral(text string) error {
	if _, err := Value(text); err != nil {
		return err
	}
	switch {
	case commentPattern.MatchString(text):
		return fmt.Errorf("%q has a comment in it; put the comment on a line of its own", text)
	case quotesPattern.MatchString(text):
		return fmt.Errorf("%s: leave the quotes out; docker's --env-file makes them part of the value", text)
	case bareVarPattern.MatchString(text):
		return fmt.Errorf("%q still has the variable %s in it, which only a shell fills in; write its value",
			text, bareVarPattern.FindString(text))
	case specifierPattern.MatchString(text):
		return fmt.Errorf("%q still has %s in it, which systemd fills in only in the unit itself, as in "+
			"Environment=; write its value", text, specifierPattern.FindString(text))
	case homeDirPattern.MatchString(text):
		return fmt.Errorf("%q has a ~, which only a shell replaces; write the whole path", text)
	}
	return nil
}

// NearMiss returns the one of names that typed is probably a misspelling of, or "". It is stricter
// than Nearest, because its result causes a variable to be refused, and is not only a hint.
// Pass the names without their common prefix.
func NearMiss(typed string, names []string) string {
	typed = strings.ToUpper(typed)
	for _, name := range names {
		edits := editDistance(typed, name)
		switch {
		case strings.ReplaceAll(typed, "_", "") == strings.ReplaceAll(name, "_", ""):
			return name
		case len(name) < 3 || len(typed) < 3 || typed[0] != name[0]:
			// In a short name, or at the start of a name, one different letter makes another word.
		case edits == 1, sortLetters(typed) == sortLetters(name), edits == 2 && min(len(typed), len(name)) >= 5:
			return name
		}
	}
	return ""
}

var daysPattern = regexp.MustCompile(`^([+-]?)(\d+(?:\.\d+)?)d(\d.*)?$`)

// ParseDuration is time.ParseDuration with one more unit, which comes first: "30d" and "1d12h". A
// day is 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	parts := daysPattern.FindStringSubmatch(text)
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

// CheckNewDir is CheckLiteral for a data directory. It accepts any directory that exists, so an
// existing cell always opens, and an operator can use an odd name by creating the directory first.
func CheckNewDir(dir string) error {
	cause := CheckLiteral(dir)
	if cause == nil {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	return fmt.Errorf("%w. If you mean exactly this name, create the directory first", cause)
}

// Intended returns what a shell would have made of a value with a comment or quotes.
func Intended(text string) string {
	if at := commentPattern.FindStringIndex(text); at != nil {
		text = text[:at[0]]
	}
	return quotesPattern.ReplaceAllString(strings.TrimSpace(text), "")
}

// HasPlaceholder reports whether text still contains ${NAME}, $(NAME), $NAME or a specifier of
// systemd such as %H. Such a text is the same on all machines, although it was meant to differ.
func HasPlaceholder(text string) bool {
	return unexpandedVarPattern.MatchString(text) || bareVarPattern.MatchString(text) || specifierPattern.MatchString(text)
}
