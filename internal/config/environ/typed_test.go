package environ

import (
	"strings"
	"testing"
	"time"
)

// The check for leftover shell syntax in a setting detects quotes, comments, unexpanded variables
// and a tilde that stands for the home directory.
func TestCheckLiteralRefusesShellSyntax(t *testing.T) {
	for text, want := range map[string]string{
		"":                        "",
		"/var/lib/my orders":      "",
		"/tmp/Test#01":            "",
		`C:\Users\RUNNER~1\data`:  "",
		`\\host\c$\data`:          "",
		"/home/o'neil/data":       "",
		"data  # on the SSD":      "comment",
		"data\t; on the SSD":      "comment",
		`"/data"`:                 "quotes",
		`'/data'/orders`:          "quotes",
		"“orders”":                "quotes",
		"$STATE_DIRECTORY/orders": "$STATE_DIRECTORY",
		"/data/${POD}":            "Kubernetes",
		"~/chubby":                "~",
		"/srv/~/chubby":           "~",
	} {
		err := CheckLiteral(text)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

// The check for misspelled environment variables suggests a correction only if the name closely
// resembles a real setting, as CHUBBY_ADDR resembles CHUBBY_ADDRS.
func TestNearMissSuggestsOnlySimilarNames(t *testing.T) {
	names := []string{"ADDRS", "CELL", "SECRET_FILE", "KEY", "CA", "PEERS", "TIMEOUT"}
	for typed, want := range map[string]string{
		"ADDR": "ADDRS", "ADDRESS": "ADDRS", "addrs": "ADDRS", "CEL": "CELL", "CLEL": "CELL",
		"SECRETFILE": "SECRET_FILE", "TIME_OUT": "TIMEOUT", "ca": "CA",
		"BACKUP_DIR": "", "CMD": "", "CLI": "", "CAT": "", "SHELL": "", "USERS": "", "JOB": "", "": "",
	} {
		if got := NearMiss(typed, names); got != want {
			t.Errorf("%q: %q, want %q", typed, got, want)
		}
	}
}

// ParseDuration accepts a leading number of days, and refuses malformed or overflowing durations.
func TestParseDurationAcceptsDays(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"90s": 90 * time.Second, "30d": 720 * time.Hour, "1.5d": 36 * time.Hour, "1d12h": 36 * time.Hour,
		"-1d1h": -25 * time.Hour, "0d": 0,
	} {
		if got, err := ParseDuration(text); got != want || err != nil {
			t.Errorf("%q: %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"d", "1d1", "1d1d", "1d-1h", "1h1d", "200000d", "106751d24h", "99999999999999999999d"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q: %v, want an error", text, got)
		}
	}
}

// ParseDuration agrees with time.ParseDuration on every text that time.ParseDuration accepts.
func FuzzParseDuration(f *testing.F) {
	f.Add("1d12h")
	f.Add("1h30m")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseDuration(text)
		if want, stdErr := time.ParseDuration(text); stdErr == nil && (got != want || err != nil) {
			t.Errorf("%q: %v, %v, want %v", text, got, err, want)
		}
	})
}
