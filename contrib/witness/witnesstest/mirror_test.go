package witnesstest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
)

// mirror is an in-memory mirror. It behaves correctly unless fault names a bug to simulate.
type mirror struct {
	fault    string
	bytesMax int
	values   sync.Map // a *store for each name
}

func (m *mirror) findValue(name string) *store {
	switch {
	case m.fault == "shares a value" && name == "changes":
		name = "head"
	case m.fault == "cuts names off":
		name = name[:min(len(name), len("changes"))]
	}
	s, _ := m.values.LoadOrStore(name, new(store))
	return s.(*store)
}

func (m *mirror) Load(ctx context.Context, name string) ([]byte, string, error) {
	if m.fault == "has three names" && !slices.Contains(smallNames, name) {
		return nil, "", errors.New("no such name")
	}
	return m.findValue(name).Load(ctx)
}

func (m *mirror) Swap(ctx context.Context, name, version string, value []byte) error {
	switch {
	case m.fault == "cuts values off":
		value = value[:min(len(value), m.bytesMax/2)]
	case len(value) > m.bytesMax:
		if m.fault == "writes what it refuses" {
			_ = m.findValue(name).Swap(ctx, version, value[:m.bytesMax])
		}
		return errors.New("too large")
	}
	return m.findValue(name).Swap(ctx, version, value)
}

// TestMirror accepts a correct mirror.
func TestSuiteAcceptsCorrectMirror(t *testing.T) {
	// TestSuiteDetectsFaultyMirrors also runs this test in a child process, with a fault.
	m := &mirror{fault: os.Getenv(faultKey), bytesMax: 1 << 20}
	TestMirror(t, func() Mirror { return m }, m.bytesMax, m.bytesMax+1)
}

// TestMirror asks for no pieces if the values stay as small as those of a cell that needs none.
func TestSuiteAcceptsThreeNamesForSmallCell(t *testing.T) {
	m := &mirror{fault: "has three names", bytesMax: smallCellBytes}
	TestMirror(t, func() Mirror { return m }, m.bytesMax, m.bytesMax+1)
}

// TestMirror fails for a mirror that mixes up or spoils values.
func TestSuiteDetectsFaultyMirrors(t *testing.T) {
	for fault, want := range map[string]string{
		"shares a value":         "after writes of head, changes has changed",
		"cuts values off":        "that differ from the 1048576",
		"cuts names off":         "after writes of partaaaa, partaaab has changed",
		"has three names":        "Load of partaaaa: no such name",
		"writes what it refuses": "too large, copy has changed",
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^TestSuiteAcceptsCorrectMirror$")
		cmd.Env = append(os.Environ(), faultKey+"="+fault)
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("a mirror that %s: %v, want the error %q\n%s", fault, err, want, out)
		}
	}
}
