package witnesstest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// store is an in-memory witness store. It behaves correctly unless fault names a bug to simulate.
type store struct {
	fault string
	mu    sync.Mutex
	all   [][]byte // every value written so far; the version is len(all)
}

func (s *store) Load(ctx context.Context) ([]byte, string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.all)
	if s.fault == "answers from a replica" && n > 20 && n%7 == 0 {
		n -= 2
	}
	if n == 0 {
		return nil, "", ctx.Err()
	}
	return s.all[n-1], strconv.Itoa(n), ctx.Err()
}

func (s *store) Swap(ctx context.Context, version string, value []byte) error {
	_, now, err := s.Load(ctx)
	if err != nil {
		return err
	}
	if s.fault == "compares first" && now == version {
		runtime.Gosched()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.all = append(s.all, value)
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now = strconv.Itoa(len(s.all))
	if now != version && (now != "0" || version != "" && s.fault != anyVersion) {
		return errors.New("somebody else has written")
	}
	s.all = append(s.all, value)
	return nil
}

const (
	faultKey   = "WITNESSTEST_FAULT"
	anyVersion = "takes any version for a missing value"
)

// The reusable tests for compare-and-swap storage backends pass when run against a correct
// in-memory backend.
func TestSuiteAcceptsCorrectRegister(t *testing.T) {
	// TestSuiteDetectsFaultyRegisters also runs this test in a child process, where the environment
	// variable makes the store faulty.
	s := &store{fault: os.Getenv(faultKey)}
	if s.fault != "" && s.fault != anyVersion {
		Race(t, func() Register { return s })
		return
	}
	Test(t, func() Register { return s })
}

// The conformance tests that chubby provides for external storage backends fail when a backend is
// faulty, for example when it loses writes.
func TestSuiteDetectsFaultyRegisters(t *testing.T) {
	// A backend stores the witness, which casts the third vote in a two-node cell.
	for fault, want := range map[string]string{"compares first": "it was lost", "answers from a replica": "an old value", anyVersion: "there is none"} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^TestSuiteAcceptsCorrectRegister$")
		cmd.Env = append(os.Environ(), faultKey+"="+fault)
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("a store that %s: %v, want the error %q\n%s", fault, err, want, out)
		}
	}
}
