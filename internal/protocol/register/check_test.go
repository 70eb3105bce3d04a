package register

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// store is an in-memory witness store with configurable faults.
type store struct {
	mu                        sync.Mutex
	value                     []byte
	version                   int
	forgets                   bool // Swap reports success but writes nothing
	overwrites, overwritesOld bool // Swap lets a create overwrite a value; Swap accepts a stale version
	late                      bool // Swap is not atomic: it writes some time after it compares
	down                      bool
	latency, gap              time.Duration // duration of each write; writes less than gap apart are throttled
	lastWrite                 time.Time
}

func (s *store) text() string {
	if s.version == 0 {
		return ""
	}
	return strconv.Itoa(s.version)
}

func (s *store) Load(context.Context) ([]byte, string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down {
		return nil, "", errDown
	}
	return s.value, s.text(), nil
}

func (s *store) Swap(_ context.Context, version string, value []byte) error {
	time.Sleep(s.latency)
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.lastWrite) < s.gap {
		return errThrottled
	}
	s.lastWrite = time.Now()
	switch {
	case s.down:
		return errDown
	case version == s.text(), version == "" && s.overwrites, version != "" && s.overwritesOld:
	default:
		return errors.New("another version")
	}
	if s.late {
		s.mu.Unlock()
		time.Sleep(time.Millisecond)
		s.mu.Lock()
	}
	if !s.forgets {
		s.version++
		s.value = value
	}
	return nil
}

var errDown, errThrottled = errors.New("down"), errors.New("too many requests")

// An external store, such as S3, is refused as the tiebreaker of a two-node cell if its
// compare-and-swap is not atomic.
func TestStoreCheckDetectsNonAtomicCompareAndSwap(t *testing.T) {
	// A correct store that is merely slow must be accepted.
	for name, c := range map[string]struct {
		store *store
		want  error
	}{
		"good":                                 {&store{}, nil},
		"good, with a value":                   {&store{version: 1}, nil},
		"overwrites":                           {&store{overwrites: true}, ErrUnsafe},
		"overwrites old versions":              {&store{overwritesOld: true}, ErrUnsafe},
		"compares first":                       {&store{late: true}, ErrUnsafe},
		"forgets":                              {&store{forgets: true}, ErrUnsafe},
		"good, throttled":                      {&store{gap: time.Second}, nil},
		"good, slow":                           {&store{latency: 4 * time.Second}, nil},
		"overwrites, throttled":                {&store{overwritesOld: true, gap: time.Second}, ErrUnsafe},
		"overwrites, takes every second write": {&store{overwritesOld: true, gap: time.Second, latency: time.Second / 2}, ErrUnsafe},
		"too throttled to tell":                {&store{gap: time.Minute}, errThrottled},
		"down":                                 {&store{down: true}, errDown},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := 0
				next := func() []byte { n++; return fmt.Append(nil, "value ", n) }
				if err := Prove(t.Context(), c.store, c.store.text(), next); !errors.Is(err, c.want) {
					t.Fatalf("%v, want %v", err, c.want)
				}
				if c.want == nil && !bytes.HasPrefix(c.store.value, []byte("value ")) {
					t.Errorf("the register has %q", c.store.value)
				}
			})
		})
	}
}

// Checking whether an external store, such as S3, supports compare-and-swap does not overwrite data
// that another node writes during the check.
func TestStoreCheckKeepsValueWrittenByAnotherNode(t *testing.T) {
	// Prove makes trial writes to the same value in which both nodes record the witness's vote.
	synctest.Test(t, func(t *testing.T) {
		s, n := new(store), 0
		err := Prove(t.Context(), s, "", func() []byte {
			if n++; n == numRacingWriters+3 {
				s.value, s.version = []byte("another"), s.version+1
			}
			return fmt.Append(nil, "value ", n)
		})
		if !errors.Is(err, ErrOverwritten) || string(s.value) != "another" {
			t.Errorf("%v, and the register has %q", err, s.value)
		}
	})
}
