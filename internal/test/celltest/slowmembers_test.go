package celltest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// Large contents that are written at a member get to the cell leader and back to it over a slow line.
func TestLargeWriteBetweenSlowMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		peers := map[string]string{"a": "a:1", "b": "b:1"}
		nodes := make(map[string]*chubby.Node)
		for id, addr := range peers {
			n, err := chubby.Open(chubby.Options{ID: id, Listen: addr, Peers: peers, Network: net.Host(id), Insecure: true,
				Limits: chubby.Limits{ValueBytes: 512 << 10}, Hooks: &hook.Hooks{Disk: new(hook.Disk)}})
			if err != nil {
				t.Fatal(err)
			}
			defer n.Close()
			nodes[id] = n
		}
		for _, n := range nodes {
			if err := n.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		follower := nodes["a"]
		if follower.Status().Role == chubby.RoleLeader {
			follower = nodes["b"]
		}
		net.Drip(1<<10, time.Second/50) // 50 KiB/s
		defer net.Drip(0, 0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if _, err := follower.Set(ctx, "/large", make([]byte, 500<<10)); err != nil {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		if took := time.Since(start); took < 15*time.Second || took > 30*time.Second {
			t.Errorf("it took %v; the line needs 10 s for each way", took)
		}
	})
}

// A snapshot takes longer over a slow line than the log lives. The new member needs no second one: it goes on with the entries that
// were written meanwhile.
func TestSnapshotOverSlowLineWhileWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		open := func(id string, peers map[string]string, join ...string) *chubby.Node {
			n, err := chubby.Open(chubby.Options{ID: id, Listen: id + ":1", Peers: peers, Join: join, Network: net.Host(id), Insecure: true,
				MaxLogBytes: 1 << 20, Hooks: &hook.Hooks{Disk: new(hook.Disk)}})
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
		a := open("a", map[string]string{"a": "a:1"})
		defer a.Close()
		for i := range 40 { // 4 MiB
			mustSet(t, a, fmt.Sprint("/f/", i), strings.Repeat("x", 100<<10))
		}
		ctx, cancel := context.WithCancel(t.Context())
		var writer sync.WaitGroup
		defer writer.Wait()
		defer cancel()
		writer.Go(func() { // 100 KiB/s
			for ctx.Err() == nil {
				if _, err := a.Set(ctx, "/w", make([]byte, 10<<10)); err != nil && ctx.Err() == nil {
					t.Error(err)
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
		net.Drip(4<<10, time.Second/50) // 200 KiB/s
		defer net.Drip(0, 0)
		b := open("b", nil, "a:1")
		defer b.Close()
		time.Sleep(10 * time.Second)
		if err := b.WaitReady(within(t, time.Second)); err == nil || !strings.Contains(err.Error(), "MiB is on its way from a") || strings.Contains(err.Error(), "quorum") {
			t.Errorf("while a snapshot comes WaitReady says: %v", err)
		}
		for start := time.Now(); ; time.Sleep(time.Second) {
			members, err := a.Members(ctx)
			if err != nil {
				t.Fatal(err)
			}
			if len(members) == 2 && members[1].Voter { // it has caught up
				break
			}
			if time.Since(start) > time.Minute { // 20 s for the snapshot, 20 s for what was written
				t.Errorf("after a minute the members are %+v; %v", members, b.WaitReady(within(t, time.Second)))
				break
			}
		}
	})
}
