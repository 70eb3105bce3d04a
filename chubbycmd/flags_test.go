package chubbycmd

import (
	"flag"
	"strings"
	"testing"
)

// The chubby command-line tool reports an error if any flag is given an empty value, such as an
// unset shell variable.
func TestEmptyFlagIsRefused(t *testing.T) {
	// Ignoring the empty flag would silently change what the command does.
	bare(t)
	for _, k := range allCommands() {
		k.flagSet(nil).VisitAll(func(f *flag.Flag) {
			forms := [][]string{{dashedFlagName(f.Name) + "="}, {dashedFlagName(f.Name) + "= ,"}}
			if word, _ := flag.UnquoteUsage(f); word != "" {
				forms = append(forms, []string{dashedFlagName(f.Name), ""})
			}
			for _, form := range forms {
				args := append(append([]string{k.name}, form...), "/a", "b")
				want := exitUsage
				if k.handlesSignals {
					want = exitFailed
				}
				if code, out, errs := typed(t, "", args...); code != want || out != "" || errs != "chubby: "+dashedFlagName(f.Name)+" is empty; is a shell variable unset?\n" {
					t.Errorf("chubby %q: %d, want %d\n%s%s", args, code, want, out, errs)
				}
			}
		})
	}
}

// chubby set and chubby rm fail and change nothing if --if-holds or --if-generation is empty, as
// happens with an unset shell variable.
func TestEmptyConditionChangesNothing(t *testing.T) {
	useCell(t)
	if code, _, errs := typed(t, "", "set", "/a", "of the holder"); code != exitDone {
		t.Fatal(errs)
	}
	for _, condition := range []string{"--if-holds", "--if-generation"} {
		for _, change := range [][]string{{"set", "/a", "of another"}, {"rm", "/a"}} {
			args := append(change, condition, "")
			if code, _, errs := typed(t, "", args...); code != exitUsage || !strings.Contains(errs, condition+" is empty") {
				t.Errorf("chubby %q: %d, want %d\n%s", args, code, exitUsage, errs)
			}
		}
	}
	if code, out, errs := typed(t, "", "get", "/a"); code != exitDone || out != "of the holder" {
		t.Errorf("%d, %q, want what was there\n%s", code, out, errs)
	}
}

// If a user forgets the "--" in a command such as "chubby lock /a -- ls", the error message shows
// the corrected command line.
func TestMissingDoubleDashErrorSuggestsCorrectCommand(t *testing.T) {
	bare(t)
	for line, want := range map[string]string{
		"lock -n /cron/cleanup true":          "the program: chubby lock -n /cron/cleanup -- true",
		"--cell x lock /a -w 5s job 1":        "chubby lock --cell x /a -w 5s -- job 1",
		"lock -n /a true --addrs 127.0.0.1:1": "chubby lock -n /a --addrs 127.0.0.1:1 -- true",
		"lock /a rsync -n from to":            "all of chubby's own flags: chubby lock /a -- rsync -n from to",
		"elect --value=v /a ls -l":            "chubby elect --value=v /a -- ls -l",
		"lock -n /a --addrs 127.0.0.1:1":      "chubby lock -n /a --addrs 127.0.0.1:1 -- PROGRAM",
		"lock -n /a --":                       "chubby lock -n /a -- PROGRAM",
		"get --insecure-skip-tls-verify /a":   "there is no flag --insecure-skip-tls-verify",
		"lock --nonsense /a true":             "there is no flag --nonsense",
	} {
		if code, _, errs := typed(t, "", strings.Fields(line)...); code == 0 || !strings.Contains(errs, want) {
			t.Errorf("chubby %s: %d, %s want %q", line, code, errs, want)
		}
	}
}
