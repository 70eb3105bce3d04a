package chubbycmd

import (
	"flag"
	"strings"
	"testing"
)

// A flag that is given and empty is refused, whatever it is and however it is typed: "not given"
// would mean something else.
func TestEmptyFlagIsRefused(t *testing.T) {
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
				if code, out, errs := typed(t, "", args...); code != want || out != "" || errs != "chubby: "+dashedFlagName(f.Name)+" is empty; is a variable not set?\n" {
					t.Errorf("chubby %q: %d, want %d\n%s%s", args, code, want, out, errs)
				}
			}
		})
	}
}

// A script that has lost its variable changes nothing.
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
