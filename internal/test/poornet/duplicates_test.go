package poornet

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/memdisk"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// process is a node that a test has opened on a host of its own.
type process struct {
	*chubby.Node
	hooks *hook.Hooks
}

// openProcess opens a node that crashes when the test ends.
func openProcess(t *testing.T, o chubby.Options, disk *memdisk.Disk) process {
	t.Helper()
	o.Hooks = &hook.Hooks{Disk: disk}
	withSecret(&o)
	n, err := chubby.Open(o)
	must(t, err)
	p := process{n, o.Hooks}
	t.Cleanup(p.crash)
	return p
}

func (p process) crash() {
	p.hooks.Abrupt.Store(true)
	_ = p.Close()
}

func awaitReady(t *testing.T, processes ...process) {
	t.Helper()
	for _, p := range processes {
		must(t, p.WaitReady(within(t, time.Minute)))
	}
}

// openTrio opens the members n0, n1 and n2. It returns the disk of n1, and a function that opens n1
// on another host.
func openTrio(t *testing.T, net *poorlink.Net) ([]process, *memdisk.Disk, func(host string, disk *memdisk.Disk) process) {
	peers := map[string]string{"n0": "n0:1", "n1": "n1:1", "n2": "n2:1"}
	open := func(id, host string, disk *memdisk.Disk) process {
		addr := host + ":1"
		return openProcess(t, chubby.Options{ID: id, Listen: addr, Advertise: addr, Peers: peers, Network: net.Host(host)}, disk)
	}
	disk := new(memdisk.Disk)
	members := []process{open("n0", "n0", new(memdisk.Disk)), open("n1", "n1", disk), open("n2", "n2", new(memdisk.Disk))}
	awaitReady(t, members...)
	must(t, members[0].TransferLeadership(t.Context(), "n0"))
	return members, disk, func(host string, disk *memdisk.Disk) process { return open("n1", host, disk) }
}

// A node that starts from a copy of a running member's directory stops, also if the members are far apart.
func TestDistantCopyOfMemberStops(t *testing.T) {
	roundTrips := []time.Duration{300 * time.Millisecond}
	if slow.Enabled() {
		roundTrips = append(roundTrips, 110*time.Millisecond)
	}
	for _, roundTrip := range roundTrips {
		for _, nearLeader := range []bool{false, true} {
			runCase(t, fmt.Sprint(roundTrip, ", copy near the Raft leader: ", nearLeader), func(t *testing.T) {
				net := poorlink.New(1, roundTrip)
				if nearLeader {
					net.SetRoundTrip("copy", "n0", lanRoundTrip)
				}
				members, disk, openAt := openTrio(t, net)
				copied := openAt("copy", disk.Copy())
				select {
				case <-copied.Done():
				case <-time.After(10 * time.Second):
				}
				if err := copied.Err(); !errors.Is(err, chubby.ErrInUse) {
					t.Errorf("the copy: got %v, want ErrInUse", err)
				}
				time.Sleep(10 * time.Second)
				if _, err := members[1].Set(within(t, time.Minute), "/key", nil); err != nil {
					t.Errorf("the original: %v", err)
				}
			})
		}
	}
}

// A member that moves to another machine is soon ready, although the check for a copy gets no response
// from its former address.
func TestMovedMemberWaitsBrieflyForFormerAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := poorlink.New(1, lanRoundTrip)
		members, disk, openAt := openTrio(t, net)
		net.SetLink("n1", poorlink.Link{Down: true})
		members[1].crash()
		began := time.Now()
		moved := openAt("elsewhere", disk)
		awaitReady(t, moved)
		wantAtMost(t, "the move", time.Since(began), 5*time.Second)
		time.Sleep(10 * time.Second)
		must(t, moved.Err())
	})
}

// staleResolver is a host whose cached DNS response lists only the first three replicas.
type staleResolver struct{ poorlink.Host }

func (staleResolver) LookupHost(_ context.Context, name string) (hook.Hosts, error) {
	if name == "replicas" {
		return hook.Hosts{"r0", "r1", "r2"}, nil
	}
	return hook.Hosts{name}, nil
}

// Three replicas that restart while DNS lists only them do not bootstrap a second cell, also if the four
// replicas that still run are far away.
func TestRestartedReplicasWaitForDistantUnlistedOnes(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, moment := range []time.Duration{0, 100 * time.Millisecond} {
		runCase(t, fmt.Sprint("after ", moment), func(t *testing.T) {
			// Each group is in one LAN, so the restarted replicas could bootstrap within milliseconds.
			net := poorlink.New(1, lanRoundTrip)
			for near := range 3 {
				for far := 3; far < 7; far++ {
					net.SetRoundTrip(fmt.Sprint("r", near), fmt.Sprint("r", far), 300*time.Millisecond)
				}
			}
			open := func(from, to int) (list []process) {
				for i := from; i < to; i++ {
					id := fmt.Sprint("r", i)
					list = append(list, openProcess(t, chubby.Options{
						ID: id, Listen: id + ":1", Join: []string{"replicas:1"}, Expect: 3,
						Network: staleResolver{net.Host(id)},
					}, nil))
				}
				return list
			}
			listed := open(0, 3)
			awaitReady(t, listed...)
			writeValues(t, listed[0].Client, 1, 0)
			awaitReady(t, open(3, 7)...)
			time.Sleep(moment)
			for _, p := range listed {
				p.crash()
			}
			wantKey(t, open(0, 3)[0].Node)
		})
	}
}
