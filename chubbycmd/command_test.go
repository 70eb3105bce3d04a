package chubbycmd

import (
	"bytes"
	"context"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// Every chubby subcommand has a help text and examples that parse as valid command lines.
func TestEveryCommandHasHelpAndValidExamples(t *testing.T) {
	seen := make(map[string]bool)
	for _, k := range allCommands() {
		if seen[k.name] {
			t.Errorf("there are two commands %s", k.name)
		}
		seen[k.name] = true
		if !slices.Contains(helpGroups, k.group) || k.summary == "" || k.run == nil {
			t.Errorf("%s: group %q, does %q", k.name, k.group, k.summary)
		}
		if len(k.examples) == 0 {
			t.Errorf("%s has no example", k.name)
		}
		for _, example := range k.examples {
			c := &invocation{}
			if err := c.parseArgs(words(t, example)); err != nil {
				t.Errorf("chubby %s: %v", example, err)
			} else if c.command.name != k.name && k.name != "help" {
				t.Errorf("chubby %s is an example of %s", example, k.name)
			}
		}
	}
}

// words splits a line into words as a shell does, well enough for the help examples. It stops at a
// redirection, a pipe or the next command.
func words(t *testing.T, line string) (list []string) {
	var word strings.Builder
	var quote rune
	in := false
	end := func() {
		if in {
			list = append(list, word.String())
		}
		word.Reset()
		in = false
	}
	for _, r := range line {
		switch {
		case quote == 0 && strings.ContainsRune("<>|;&", r):
			end()
			return list
		case quote == 0 && (r == '"' || r == '\''):
			quote, in = r, true
		case r == quote:
			quote = 0
		case quote == 0 && r == ' ':
			end()
		default:
			word.WriteRune(r)
			in = true
		}
	}
	if quote != 0 {
		t.Fatalf("%s: a quotation mark is missing", line)
	}
	end()
	return list
}

// If releasing a lock hangs after the first SIGTERM, the chubby command prints a notice and keeps
// waiting until a second signal arrives.
func TestSecondSignalCancelsSlowRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals := make(chan os.Signal, 8)
		signals <- syscall.SIGTERM
		var told bytes.Buffer
		c := &invocation{signals: signals, stderr: &told}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go c.cancelSlowReleaseOnSignal("/jobs/nightly", ctx.Done(), cancel)
		time.Sleep(time.Minute)
		synctest.Wait()
		if ctx.Err() != nil || !strings.Contains(told.String(), "releasing /jobs/nightly") {
			t.Fatalf("after a minute: %v, %q", ctx.Err(), &told)
		}
		signals <- syscall.SIGTERM
		synctest.Wait()
		if ctx.Err() == nil {
			t.Error("the second signal does not end it")
		}
	})
}
