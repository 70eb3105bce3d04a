package chubbytest

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// failing is a test that may fail without the one that runs it.
type failing struct {
	testing.TB
	text     string
	cleanups []func()
}

func (f *failing) Cleanup(c func()) { f.cleanups = append(f.cleanups, c) }

func (f *failing) Fatalf(format string, args ...any) {
	f.text += fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// Options that a node refuses fail the test with what the node says about them, whichever node it is.
func TestNewCellRefused(t *testing.T) {
	for node := range 3 {
		synctest.Test(t, func(t *testing.T) {
			f := &failing{TB: t}
			done := make(chan struct{})
			go func() {
				defer close(done)
				NewCell(f, 3, func(o *chubby.Options) {
					if o.ID == fmt.Sprint("n", node) {
						o.HeartbeatTimeout = time.Nanosecond
					}
				})
			}()
			<-done
			for _, c := range f.cleanups {
				c()
			}
			if want := fmt.Sprintf("open node %d: ", node); !strings.Contains(f.text, want) || !strings.Contains(f.text, "HeartbeatTimeout 1ns") {
				t.Errorf("the test failed with %q, want %q and the option", f.text, want)
			}
		})
	}
}

// Dial uses the name that the options give the cell, even while the first node is down.
func TestDialUsesCellName(t *testing.T) {
	for _, name := range []string{"orders", ""} {
		synctest.Test(t, func(t *testing.T) {
			cell := NewCell(t, 3, func(o *chubby.Options) { o.Cell = name })
			waitForAllNodes(t, cell)
			cell.Stop(0)
			if _, err := cell.Dial().Set(t.Context(), "/k", nil); err != nil {
				t.Errorf("cell %q: %v", name, err)
			}
		})
	}
}

// Dial reaches the other nodes after a test has given the first node a wrong cell name.
func TestDialIgnoresMisnamedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		name := "test"
		cell := NewCell(t, 3, func(o *chubby.Options) { o.Cell = name })
		waitForAllNodes(t, cell)
		name = "staging"
		cell.Wipe(0, true)
		cell.Restart(0)
		defer cell.Stop(0)
		if _, err := cell.Dial().Set(t.Context(), "/k", nil); err != nil {
			t.Error(err)
		}
	})
}

// A test may end while its network or its disks are too slow for a node to catch up.
func TestCleanupEndsDelayAndSlowDisk(t *testing.T) {
	for name, slowDown := range map[string]func(*Cell, int){
		"Delay":    func(cell *Cell, _ int) { cell.Delay(20*time.Second, 20*time.Second) },
		"SlowDisk": func(cell *Cell, i int) { cell.SlowDisk(i, 9*time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := NewCell(t, 3)
				waitForAllNodes(t, cell)
				leader := cell.Leader()
				behind := (cell.Index(leader) + 1) % 3
				cell.Stop(behind)
				if _, err := leader.Set(t.Context(), "/key", nil); err != nil {
					t.Fatal(err)
				}
				cell.Partition([]int{behind})
				cell.Restart(behind)
				cell.Stop(cell.Index(leader)) // so catching up needs an election too
				for i := range 3 {
					slowDown(cell, i)
				}
			})
		})
	}
}

// The DNS name of replicas without disks has all of them after concurrent calls of Restart and Add.
func TestConcurrentStartsKeepReplicasInDNSName(t *testing.T) {
	rounds := 100 // the calls overlap only in some rounds, and need two processors for that
	if testing.Short() {
		rounds = 5
	}
	for range rounds {
		synctest.Test(t, func(t *testing.T) {
			cell := NewCell(t, 3, func(o *chubby.Options) { o.Expect = 3 })
			cell.Kill(1)
			cell.Kill(2)
			var starts sync.WaitGroup
			starts.Go(func() { cell.Restart(1) })
			starts.Go(func() { cell.Restart(2) })
			starts.Go(func() { cell.Add() })
			starts.Wait()
			hosts, err := memnet.Named{Host: cell.net.Host(clientHost)}.LookupHost(t.Context(), replicasName)
			if len(hosts) != 4 {
				t.Errorf("the name resolves to %v (%v), want four replicas", hosts, err)
			}
			for i := range 4 {
				cell.Kill(i) // so that the cleanup waits for no bootstrap
			}
		})
	}
}

func waitForAllNodes(t *testing.T, cell *Cell) {
	t.Helper()
	for _, n := range cell.Nodes() {
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
