package celltest

import (
	"context"
	"errors"
	"iter"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// guardReads turns the lists on. Everybody may read by the list "readers", and only node 0 by "admins".
func guardReads(t *testing.T, admin *chubby.Node) {
	t.Helper()
	setReadList(t, admin, "/", "readers")
	_, err := admin.Txn(t.Context(), chubby.Txn{Then: []chubby.Op{
		chubby.OpSet("/acl/readers", []byte("*")), chubby.OpSet("/acl/admins", []byte("n0")),
	}})
	if err != nil {
		t.Fatal(err)
	}
}

func setReadList(t *testing.T, admin *chubby.Node, path, list string) {
	t.Helper()
	_, err := admin.SetACL(t.Context(), path, chubby.ACLNames{Read: list, Write: "admins", ChangeACL: "admins"})
	if err != nil {
		t.Fatal(err)
	}
}

// loopError runs a loop to its end, and sends the last error.
func loopError[T any](loop iter.Seq2[T, error]) <-chan error {
	ended := make(chan error, 1)
	go func() {
		for _, err := range loop {
			if err != nil {
				ended <- err
			}
		}
	}()
	return ended
}

// Each loop over a watch ends with ErrPermission, and no other error, in place of a change that it may not read.
func TestWatchEndsWhenRightIsWithdrawn(t *testing.T) {
	t.Parallel()
	for name, revoke := range map[string]func(*testing.T, *chubby.Node){
		"dropped from the list": func(t *testing.T, admin *chubby.Node) { mustSet(t, admin, "/acl/readers", "n0") },
		"another list":          func(t *testing.T, admin *chubby.Node) { setReadList(t, admin, "/", "admins") },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				ctx, admin := within(t, 10*time.Second), cell.Node(0)
				mustSet(t, admin, "/app/config", "old")
				guardReads(t, admin)
				loops := make(map[string]<-chan error)
				for side, c := range map[string]*chubby.Client{"member": cell.Node(1).Client, "remote": cell.Dial()} {
					loops[side+" Watch of the file"] = loopError(c.Watch(ctx, "/app/config", chubby.WatchOptions{}))
					loops[side+" Watch of the directory"] = loopError(c.Watch(ctx, "/app", chubby.WatchOptions{}))
					loops[side+" Observe"] = loopError(c.Observe(ctx, "/app/config"))
					loops[side+" ObserveLeader"] = loopError(c.ObserveLeader(ctx, "/app/config"))
					loops[side+" Events"] = loopError(openHandle(t, c, "/app", chubby.HandleOptions{}).Events(ctx))
				}
				time.Sleep(time.Second)
				revoke(t, admin)
				mustSet(t, admin, "/app/config", "new")
				for name, ended := range loops {
					if err := <-ended; !errors.Is(err, chubby.ErrPermission) || errors.Is(err, chubby.ErrLagged) {
						t.Errorf("%s ended with %v, want only ErrPermission", name, err)
					}
				}
			})
		})
	}
}

// A slow loop gets the events from before the right was withdrawn and then ErrPermission, although the right is back.
func TestSlowWatchEndsAtEventThatItMayNotRead(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, admin := within(t, 10*time.Second), cell.Node(0)
		mustSet(t, admin, "/app/config", "old") // older than the lists, so it follows those of the root
		guardReads(t, admin)
		member := cell.Node(1).Watch(ctx, "/app", chubby.WatchOptions{})
		remote := cell.Dial().Watch(ctx, "/app", chubby.WatchOptions{})
		mustSet(t, admin, "/app/config", "before")
		setReadList(t, admin, "/", "admins")
		mustSet(t, admin, "/app/config", "during")
		setReadList(t, admin, "/", "readers")
		mustSet(t, admin, "/app/config", "after")
		time.Sleep(time.Second)
		for _, events := range []iter.Seq2[chubby.Event, error]{member, remote} {
			got := ""
			for e, err := range events {
				got += string(e.Entry.Data)
				if err != nil {
					wantErr(t, "the watch", err, chubby.ErrPermission)
				}
			}
			if got != "before" {
				t.Errorf("the watch told %q, want \"before\"", got)
			}
		}
	})
}

// A watch continues if it misses nothing while its right is withdrawn, and beside a child with a list of its own.
func TestWatchContinuesWithoutGap(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		admin := cell.Node(0)
		mustSet(t, admin, "/app/secret", "1")
		guardReads(t, admin)
		member := loopError(cell.Node(1).Watch(ctx, "/app", chubby.WatchOptions{}))
		remote := loopError(cell.Dial().Watch(ctx, "/app", chubby.WatchOptions{}))
		mustSet(t, admin, "/acl/readers", "n0")
		time.Sleep(time.Second)
		mustSet(t, admin, "/acl/readers", "*")
		setReadList(t, admin, "/app/secret", "admins")
		mustSet(t, admin, "/app/secret", "2")
		time.Sleep(time.Second)
		cancel()
		wantErr(t, "the member's watch", <-member, context.Canceled)
		wantErr(t, "the remote watch", <-remote, context.Canceled)
	})
}
