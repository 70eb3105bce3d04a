package witnesstest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
)

const mirrorBytesMax = 4096

// mirror is an in-memory mirror. It behaves correctly unless fault names a bug to simulate.
type mirror struct {
	fault  string
	values map[string]*store
}

func (m *mirror) Load(ctx context.Context, name string) ([]byte, string, error) {
	return m.values[name].Load(ctx)
}

func (m *mirror) Swap(ctx context.Context, name, version string, value []byte) error {
	switch {
	case m.fault == "cuts values off":
		value = value[:min(len(value), mirrorBytesMax/2)]
	case len(value) > mirrorBytesMax:
		if m.fault == "writes what it refuses" {
			_ = m.values[name].Swap(ctx, version, value[:mirrorBytesMax])
		}
		return errors.New("too large")
	}
	return m.values[name].Swap(ctx, version, value)
}

// TestMirror accepts a correct mirror.
func TestSuiteAcceptsCorrectMirror(t *testing.T) {
	// TestSuiteDetectsFaultyMirrors also runs this test in a child process, with a fault.
	m := &mirror{os.Getenv(faultKey), map[string]*store{"head": {}, "copy": {}, "changes": {}}}
	if m.fault == "shares a value" {
		m.values["changes"] = m.values["head"]
	}
	TestMirror(t, func() Mirror { return m }, mirrorBytesMax, mirrorBytesMax+1)
}

// TestMirror fails for a mirror that mixes up or spoils values.
func TestSuiteDetectsFaultyMirrors(t *testing.T) {
	for fault, want := range map[string]string{
		"shares a value":         "after writes of head, changes has changed",
		"cuts values off":        "that differ from the 4096",
		"writes what it refuses": "too large, copy has changed",
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^TestSuiteAcceptsCorrectMirror$")
		cmd.Env = append(os.Environ(), faultKey+"="+fault)
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("a mirror that %s: %v, want the error %q\n%s", fault, err, want, out)
		}
	}
}
