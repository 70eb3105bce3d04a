package twins

import (
	_ "embed"
	"flag"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"testing"
)

var (
	seedsFlag    = flag.Int("seeds", 0, "draw the plays from so many seeds; 0 means the fixed plays")
	seedFlag     = flag.Uint64("seed", 1, "the first seed")
	attemptsFlag = flag.Int("attempts", 6, "a play fails if so many attempts fail")
	knownFlag    = flag.Bool("known", false, "do not skip the plays in known.txt")
	logFlag      = flag.Bool("log", false, "print chubby's log")
)

//go:embed known.txt
var knownFailures string

// drawEach calls draw once for each seed. Each subject has its own random numbers, so that a new
// subject does not change the plays of the others.
func drawEach[T any](subject string, draw func(*rand.Rand) T) []T {
	hash := fnv.New64()
	hash.Write([]byte(subject))
	var drawn []T
	for i := range *seedsFlag {
		drawn = append(drawn, draw(rand.New(rand.NewPCG(*seedFlag+uint64(i), hash.Sum64()))))
	}
	return drawn
}

// judge runs a play as a subtest, which fails if every attempt returns an error. One attempt would
// not do, because an election at a bad moment changes an outcome, and any change to chubby moves the
// elections. For what must never happen, such as two holders, an attempt fails its own t instead.
func judge(t *testing.T, name string, attempt func(t *testing.T, first bool) error) {
	t.Run(name, func(t *testing.T) {
		if isKnownFailure(t.Name()) && !*knownFlag {
			t.Skip("listed in known.txt")
		}
		for i := range *attemptsFlag {
			var err error
			// Replay derives the order of goroutines from a test's name, so each attempt has its own.
			safe := t.Run(fmt.Sprint("attempt", i+1), func(t *testing.T) { err = attempt(t, i == 0) })
			if !safe {
				break
			}
			if err == nil {
				return
			}
			t.Logf("attempt %d failed: %v", i+1, err)
		}
		t.Errorf("to repeat: %s", describeRepeat(t))
	})
}

func isKnownFailure(name string) bool {
	for line := range strings.Lines(knownFailures) {
		if known, _ := path.Match(strings.TrimSpace(line), name); known {
			return true
		}
	}
	return false
}

// describeRepeat returns the command that runs only this play, with the same flags.
func describeRepeat(t *testing.T) string {
	command := "go -C internal/test/robust test ./twins"
	if order := os.Getenv("REPLAY_LAST_SEED"); order != "" {
		command = "go run ./internal/test/replay -seed " + order + " -C internal/test/robust ./twins"
	}
	command += fmt.Sprintf(" -v -run '^%s$'", strings.ReplaceAll(t.Name(), "/", "$/^"))
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			command += fmt.Sprintf(" -%s=%s", f.Name, f.Value)
		}
	})
	return command
}
