package candidacy

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/state/command"
)

// registrationFiles returns the files of n candidates, sorted as in a listing.
func registrationFiles(n uint64) (files []command.Entry) {
	for session := range n {
		c := registration(session + 1)
		files = append(files, ephemeral(c.file, encode(c), c.created))
	}
	slices.SortFunc(files, func(a, b command.Entry) int { return strings.Compare(a.Path, b.Path) })
	return files
}

// A read of a large election parses no registration that the previous read has seen.
func TestParserParsesEachRegistrationOnce(t *testing.T) {
	var p Parser
	files := registrationFiles(1000)
	if got := testing.AllocsPerRun(5, func() { p.NewElection(election, ledBy1, files) }); got > 100 {
		t.Errorf("got %v allocations for a repeated read of %d registrations, want at most 100", got, len(files))
	}
}

// A Parser returns what a fresh one would, while files come, change, go and are created again.
func TestParserReturnsNoOldRegistration(t *testing.T) {
	var p Parser
	rng, all := rand.New(rand.NewPCG(1, 0)), registrationFiles(3*smallElection)
	for step := range 300 {
		switch f := &all[rng.IntN(len(all))]; rng.IntN(4) {
		case 0:
			f.Stat.Instance += 100
		case 1:
			f.Data = []byte("no registration")
		default:
			f.Data = encode(registration(1+rng.Uint64N(50), func(c *Registration) { c.Priority = rng.Int64N(10) }))
		}
		files := slices.DeleteFunc(slices.Clone(all), func(command.Entry) bool { return rng.IntN(10) == 0 })
		if got, want := p.NewElection(election, ledBy1, files), NewElection(election, ledBy1, files); !reflect.DeepEqual(got, want) {
			t.Fatalf("step %d: got %+v, want %+v", step, got.Waiting, want.Waiting)
		}
	}
}

// A candidate parses another's changed registration only if that candidate may have stopped.
func TestChangeOfOtherRegistrationIsNotParsed(t *testing.T) {
	c, other := newChanges(election, registration(1).file), registration(2)
	change := Change{Path: other.file, Data: encode(other)}
	if got := testing.AllocsPerRun(5, func() { c.note(change) }); got > 0 {
		t.Errorf("got %v allocations for a change, want none", got)
	}
	c.note(Change{Path: other.file, Data: encode(registration(2, stops))})
	if got := c.stoppedLeaders(); !slices.Contains(got, other.Session) {
		t.Errorf("got the stopped leaders %v, want %d among them", got, other.Session)
	}
}
