package level

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// raised returns a state that has been raised to the given feature level.
func raised(t *testing.T, level uint32) *state.State {
	t.Helper()
	m := state.NewMachine(state.New("c", 1))
	raw := command.Append(nil, &command.Command{Kind: command.KindRaiseLevel, Term: 1, Level: level})
	if _, err := Apply(m, &raft.Log{Index: 1, Term: 1}, raw, level); err != nil {
		t.Fatal(err)
	}
	s, _ := m.Publish()
	return s
}

// A node refuses to load data that uses features of a newer release, and tells the operator which
// release to run.
func TestNodeRefusesStateOfHigherLevel(t *testing.T) {
	for _, tt := range []struct {
		state, node uint32
		ok          bool
	}{{1, 1, true}, {1, Release, true}, {Release, Release, true}, {Release, Release - 1, false}, {Release + 1, Release, false}} {
		err := Speaks(raised(t, tt.state), tt.node)
		if (err == nil) != tt.ok || err != nil && !strings.Contains(err.Error(), "open the node with the release") {
			t.Errorf("a node of level %d and a state of level %d: %v", tt.node, tt.state, err)
		}
	}
}

// A node refuses to apply a Raft log entry that needs a newer release of chubby, and leaves its
// data unchanged.
func TestApplyRefusesCommandOfHigherLevel(t *testing.T) {
	for _, kind := range []command.Kind{command.KindBarrier, command.KindClearLeftovers, command.KindProbe} {
		raw := command.Append(nil, &command.Command{Kind: kind})
		need := command.LevelOf(raw)
		for node := uint32(1); node <= command.ProbeLevel; node++ {
			m := state.NewMachine(state.New("c", 1))
			_, err := Apply(m, &raft.Log{Index: 7, Term: 1}, raw, node)
			if (err == nil) != (need <= node) || err != nil && !errors.Is(err, ErrNewer) {
				t.Errorf("%v on a node of level %d: %v", kind, node, err)
			}
			if s, _ := m.Publish(); err != nil && s.Index() != 0 {
				t.Errorf("%v left a trace", kind)
			}
		}
	}
}

// When a node cannot decode a Raft log entry, the error says whether the entry is corrupt or comes
// from a newer release.
func TestUndecodableCommandIsNewerOrCorrupt(t *testing.T) {
	m := state.NewMachine(state.New("c", 1))
	for _, tt := range []struct {
		raw   []byte
		newer bool
	}{{[]byte{command.Version, 200}, true}, {[]byte{command.Version + 1, 1}, true}, {[]byte{command.Version, byte(command.KindSet), 1}, false}, {nil, false}} {
		_, err := Apply(m, &raft.Log{Index: 1, Term: 1}, tt.raw, Release)
		if err == nil || errors.Is(err, fault.ErrCorrupt) == tt.newer || errors.Is(err, ErrNewer) != tt.newer {
			t.Errorf("%x: %v", tt.raw, err)
		}
	}
}

// The sample Raft log entry that tests use to simulate a future release is still too new for the
// current release to apply.
func TestSimulatedFutureCommandNeedsHigherFeatureLevel(t *testing.T) {
	if command.ProbeLevel <= Release {
		t.Errorf("the probe is of level %d, this release has %d", command.ProbeLevel, Release)
	}
}
