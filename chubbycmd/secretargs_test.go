package chubbycmd

import (
	"flag"
	"strings"
	"testing"
)

const (
	madeUpSecret = "bWFkZSB1cCBmb3IgYSB0ZXN0LCBhbmQgbm90IHJlYWw"
	madeUpKey    = "-----BEGIN MADE-UP KEY-----\n" + madeUpSecret + "\n-----END MADE-UP KEY-----"
)

// "chubby set" stores a PEM or YAML document although it begins with dashes, and anything after "--".
func TestSetStoresValueWithLeadingDashes(t *testing.T) {
	useCell(t)
	for _, args := range [][]string{{madeUpKey}, {"---\nworkers: 8"}, {"--", "-h"}, {"--", "-" + madeUpSecret}} {
		if code, out, errs := typed(t, "", append([]string{"set", "/k"}, args...)...); code != exitDone || out+errs != "" {
			t.Errorf("set %q: got exit code %d, want 0 and no output\n%s%s", args, code, out, errs)
		}
		if _, got, _ := typed(t, "", "get", "/k"); got != args[len(args)-1] {
			t.Errorf("set %q: stored %q", args, got)
		}
	}
}

// "chubby set" fails if its VALUE is -h or a mistyped flag, and help still succeeds elsewhere.
func TestSetRefusesFlagAsValue(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{
		{"set /k -h", exitUsage, "put -- before it"},
		{"set /k --help", exitUsage, "chubby help set"},
		{"set /k ---if-absent", exitUsage, "did you mean --if-absent?"},
		{"set -h", exitDone, "Examples:"},
		{"set /k v --help", exitDone, "Examples:"},
		{"get /k -h", exitDone, "Examples:"},
		{"get /k", exitNo, "not found"},
	})
}

// The errors and warnings about arguments do not repeat a misplaced key, secret or password.
func TestMisplacedSecretIsNotPrinted(t *testing.T) {
	useCell(t)
	const hidden = "may be a secret"
	for _, c := range []struct {
		name, says string
		args       []string
	}{
		{"token with a dash", hidden, []string{"set", "/k", "-" + madeUpSecret}},
		{"key on one line", hidden, []string{"set", "/k", strings.ReplaceAll(madeUpKey, "\n", " ")}},
		{"secret as the command", hidden, []string{"--secret", madeUpSecret, "status"}},
		{"secret as an extra argument", hidden, []string{"get", "/k", madeUpSecret}},
		{"overridden secret", hidden, []string{"config", "--secret-file", madeUpSecret, "--secret-file", "missing"}},
		{"value without quotes", "put quotes", []string{"set", "/k", "password:", "hunter2"}},
	} {
		code, out, errs := typed(t, "", c.args...)
		leaks := strings.Contains(out+errs, madeUpSecret) || strings.Contains(out+errs, "hunter2")
		if code == exitDone || leaks || !strings.Contains(errs, c.says) {
			t.Errorf("%s: got exit code %d, want a failure with %q and no secret\n%s%s", c.name, code, c.says, out, errs)
		}
	}
}

// An error names an unknown flag even if it is a letter longer than any real flag.
func TestMistypedFlagIsNotHidden(t *testing.T) {
	for _, k := range allCommands() {
		k.flagSet(nil).VisitAll(func(f *flag.Flag) {
			typo := "--" + f.Name + "x"
			_, _, err := new(invocation).parseFlags(newFlagSet(), []string{typo})
			if err == nil || !strings.Contains(err.Error(), typo) {
				t.Errorf("chubby %s %s: got %v, want an error that names the flag", k.name, typo, err)
			}
		})
	}
}
