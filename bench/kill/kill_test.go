package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// TestMain makes the test's own program a node when the driver asks for one.
func TestMain(m *testing.M) {
	if playPart(os.Args[1:]) {
		return
	}
	if len(os.Args) == 3 && strings.HasPrefix(os.Args[1], driverArgument) {
		if err := drive(os.Args[1], os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, "kill: driver:", err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// driverArgument makes the test's program start one node whose log is the named file, and say on its standard output when
// that is open. With frozenArgument the node stands still by then.
const (
	driverArgument = "be-a-driver"
	frozenArgument = "be-a-driver-of-a-frozen-node"
)

func drive(mode, log string) error {
	addrs, err := child.FreeAddrs(1)
	if err != nil {
		return err
	}
	cfg := nodeConfig{ID: "n0", Dir: filepath.Join(filepath.Dir(log), "n0"), Peers: map[string]string{"n0": addrs[0]}}
	p, err := start(cfg, log, nil, func(error) {})
	if err != nil {
		return err
	}
	<-p.opened
	if mode == frozenArgument {
		if err := p.Freeze(); err != nil {
			return err
		}
	}
	if _, err := os.Stdout.WriteString("open\n"); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, os.Stdin) // until the test ends
	return errors.Join(err, p.stop())
}

// TestKill carries out a few cycles of each mode with real processes. The many belong to the program.
func TestKill(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("starts processes")
	}
	for _, args := range [][]string{
		{"-mode", modeDurability, "-cycles", "3", "-log", "65536"},
		{"-mode", modeDurability, "-cycles", "2", "-sync", "never"},
		{"-mode", modeRolling, "-cycles", "3"},
		{"-mode", modePause, "-cycles", "3"},
		{"-mode", modeCut, "-cycles", "3"},
		{"-mode", modeFailover, "-kills", "1", "-writers", "2", "-heartbeat", "50ms"},
		{"-mode", modeMixed, "-cycles", "3", "-witness", "5ms"},
	} {
		t.Run(strings.Join(args[1:], " "), func(t *testing.T) {
			t.Parallel() // They mostly wait.
			if (args[1] == modePause || args[1] == modeMixed) && runtime.GOOS != "linux" {
				t.Skip("processes are stopped on Linux only")
			}
			o, err := parse(append(args, "-dir", t.TempDir()))
			if err != nil {
				t.Fatal(err)
			}
			var out strings.Builder
			if o.mode == modeCut {
				err = runInNetwork(t.Context(), append(args, "-dir", t.TempDir()), &out)
				if errors.Is(err, errNotAllowed) {
					t.Skip(err)
				}
			} else {
				err = run(t.Context(), o, &out)
			}
			t.Log("\n" + out.String())
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestStopwatch(t *testing.T) {
	var s stopwatch
	s.saw(time.Now(), time.Now()) // not running
	begun := time.Now()
	gap := s.start()
	s.saw(begun, time.Now()) // on its way before
	select {
	case d := <-gap:
		t.Fatalf("a write that began before the kill stopped the watch at %v", d)
	default:
	}
	after := time.Now().Add(time.Millisecond)
	s.saw(after, after.Add(2*time.Second))
	s.saw(after, after.Add(3*time.Second))
	if d := <-gap; d < 2*time.Second || d >= 3*time.Second {
		t.Errorf("got %v, want that of the first write", d)
	}
}

// Two holders at once are found, and a sequencer that does not grow.
func TestPeriods(t *testing.T) {
	at := func(generation uint64, from, to int64) period {
		return period{fence.Sequencer{Cell: "c", Path: periodPath, Mode: fence.Exclusive, Generation: generation, Epoch: 1}.String(), from, to}
	}
	for name, tt := range map[string]struct {
		list []period
		ok   bool
	}{
		"one after the other": {[]period{at(3, 20, 30), at(1, 1, 10)}, true},
		"nobody":              {nil, false},
		"at once":             {[]period{at(1, 1, 10), at(2, 5, 6), at(3, 20, 30)}, false},
		"within a long one":   {[]period{at(1, 1, 100), at(2, 101, 102), at(3, 50, 60)}, false},
		"going back":          {[]period{at(2, 1, 10), at(1, 20, 30)}, false},
		"the same":            {[]period{at(2, 1, 10), at(2, 20, 30)}, false},
	} {
		if err := checkPeriods(tt.list); (err == nil) != tt.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDurations(t *testing.T) {
	tests := []struct {
		d                  durations
		first, median, end time.Duration
	}{
		{nil, 0, 0, 0},
		{durations{3}, 3, 3, 3},
		{durations{4, 1, 9}, 1, 4, 9},
		{durations{8, 2, 4, 6}, 2, 5, 8},
	}
	for _, tt := range tests {
		if a, b, c := tt.d.at(0), tt.d.median(), tt.d.at(1); a != tt.first || b != tt.median || c != tt.end {
			t.Errorf("%v: got %v, %v, %v, want %v, %v, %v", tt.d, a, b, c, tt.first, tt.median, tt.end)
		}
	}
}
