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

// store is a register with a fault.
type store struct {
	mu                        sync.Mutex
	value                     []byte
	version                   int
	forgets                   bool // it confirms, and writes nothing
	overwrites, overwritesOld bool // it creates what exists; it does not compare versions
	late                      bool // it replaces some time after it has compared
	down                      bool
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
	s.mu.Lock()
	defer s.mu.Unlock()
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

var errDown = errors.New("down")

func TestProve(t *testing.T) {
	for name, c := range map[string]struct {
		store *store
		want  error
	}{
		"good":                    {&store{}, nil},
		"good, with a value":      {&store{version: 1}, nil},
		"overwrites":              {&store{overwrites: true}, ErrUnsafe},
		"overwrites old versions": {&store{overwritesOld: true}, ErrUnsafe},
		"compares first":          {&store{late: true}, ErrUnsafe},
		"forgets":                 {&store{forgets: true}, ErrUnsafe},
		"down":                    {&store{down: true}, errDown},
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

func TestAnother(t *testing.T) {
	for v, want := range map[string]string{"7": "1", "11": "12", `"d41d8f"`: `"d41d81"`, "-": "-1"} {
		if got := wrongVersion(v); got != want {
			t.Errorf("wrongVersion(%q) = %q, want %q", v, got, want)
		}
	}
}
