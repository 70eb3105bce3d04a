package sim

import (
	"flag"
	"fmt"
	"hash/fnv"
	"os"
	"strings"
	"testing"
)

// describeRepeat returns the command that reruns one seed of a test, with each given flag that
// affects the run. The rerun is identical only if this run was made by replay. Call it after the
// run's bubble has begun, because replay gives each run of -count another seed.
func describeRepeat(test, countFlag string, seed uint64) string {
	command := "go -C internal/test/robust test ./sim"
	if order := os.Getenv("REPLAY_LAST_SEED"); order != "" {
		command = "go run ./internal/test/replay -seed " + order + " -C internal/test/robust ./sim"
	}
	command += fmt.Sprintf(" -run '%s$' -%s 1 -seed %d", test, countFlag, seed)
	flag.Visit(func(f *flag.Flag) {
		switch f.Name {
		case "cells", "fleets", "seed", "budget", "reports", "live":
		default:
			if !strings.HasPrefix(f.Name, "test.") {
				command += fmt.Sprintf(" -%s='%s'", f.Name, f.Value)
			}
		}
	})
	return command
}

// logTrace logs a hash of a timeline, in the form that "replay -twice" compares.
func logTrace(t *testing.T, timeline []string) {
	t.Helper()
	hash := fnv.New64()
	fmt.Fprint(hash, timeline)
	t.Logf("replay: timeline of %s, trace %016x", t.Name(), hash.Sum64())
}
