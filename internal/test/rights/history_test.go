package rights

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// wantHistory checks the values that a watch from an old revision yields, and the error that ends it.
func wantHistory(t *testing.T, c *chubby.Client, path string, from uint64, wantEnd error, want ...string) {
	t.Helper()
	var got []string
	var end error
	for e, err := range c.Watch(within(t, time.Second), path, chubby.WatchOptions{Recursive: true, From: from}) {
		if end = err; len(e.Entry.Data) > 0 {
			got = append(got, string(e.Entry.Data))
		}
	}
	if !slices.Equal(got, want) || !errors.Is(end, wantEnd) {
		t.Errorf("the watch of %s: got %q and %v, want %q and %v", path, got, end, want, wantEnd)
	}
}

// A new reader gets ErrLagged in place of values that were overwritten or deleted before it was added.
func TestNewReaderGetsNoOldValues(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, reader *chubby.Client, principal string) {
		c.createDir("/vault", chubby.ACLNames{Read: "ops"})
		from := c.set("/vault/deleted", "old")
		must(t, c.admin.Delete(t.Context(), "/vault/deleted"))
		c.set("/vault/overwritten", "old")
		current := c.set("/vault/overwritten", "current")
		c.set("/acl/ops", "n0\n"+principal)

		for _, path := range []string{"/vault/deleted", "/vault/overwritten", "/vault", "/"} {
			wantHistory(t, reader, path, from, chubby.ErrLagged)
		}
		wantHistory(t, reader, "/vault/deleted", from+1, chubby.ErrLagged) // a mirror must not miss the deletion
		wantHistory(t, reader, "/vault", current, context.DeadlineExceeded, "current")
	})
}

// A principal that has been on the list all along gets the whole history, however often the list has changed.
func TestOldReaderGetsWholeHistory(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, reader *chubby.Client, principal string) {
		c.createDir("/vault", chubby.ACLNames{Read: "ops"})
		c.set("/acl/ops", principal)
		from := c.set("/vault/key", "1")
		c.set("/acl/ops", principal+"\nalice")
		c.set("/vault/key", "2")
		c.set("/acl/ops", "bob\n"+principal)
		wantHistory(t, reader, "/vault", from, context.DeadlineExceeded, "1", "2")
	})
}

// A mirror that resumes above a directory which SetACL has opened must not miss what happened while it was closed.
func TestResumedWatchLagsAfterSetACL(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, reader *chubby.Client, _ string) {
		c.set("/app/jobs/deleted", "old")
		c.set("/app/jobs/kept", "old")
		for _, path := range []string{"/app/jobs", "/app/jobs/deleted", "/app/jobs/kept"} {
			c.setACL(path, chubby.ACLNames{Read: "ops"})
		}
		from := c.set("/app/jobs/kept", "new")
		must(t, c.admin.Delete(t.Context(), "/app/jobs/deleted"))
		wantHistory(t, reader, "/app", from, context.DeadlineExceeded) // still closed
		running := reader.Watch(within(t, time.Minute), "/app", chubby.WatchOptions{Recursive: true})
		last := c.set("/app/jobs/kept", "newest")

		c.setACL("/app/jobs", rootNames)
		wantHistory(t, reader, "/app", from+1, chubby.ErrLagged)       // the deletion
		wantHistory(t, reader, "/app", last, context.DeadlineExceeded) // that key is still closed
		c.setACL("/app/jobs/kept", rootNames)
		wantHistory(t, reader, "/app", last, chubby.ErrLagged)

		for e, err := range running { // However slow its loop is, a running watch continues.
			if must(t, err); e.Kind == chubby.EventACLChanged {
				break
			}
		}
	})
}

// A watch that is behind gets ErrLagged in place of a deletion, if the key has moved to another list that names the watcher.
func TestSlowWatchLagsAfterChangeOfList(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, reader *chubby.Client, principal string) {
		c.createDir("/app/team", chubby.ACLNames{Read: "ops"})
		c.set("/acl/ops", "n0\n"+principal)
		deletion := c.set("/app/team/key", "old") + 1
		must(t, c.admin.Delete(t.Context(), "/app/team/key"))
		c.setACL("/app/team", rootNames)
		c.set("/acl/ops", "n0")
		for _, path := range []string{"/app", "/app/team", "/app/team/key"} {
			wantHistory(t, reader, path, deletion, chubby.ErrLagged)
		}
	})
	runCase(t, "running", func(t *testing.T) {
		c := newGuardedCell(t, 3)
		c.createDir("/app/team", chubby.ACLNames{Read: "ops"})
		c.set("/acl/ops", "n0\nn1")
		c.set("/app/team/key", "old")
		events := c.Node(1).Watch(within(t, time.Minute), "/app", chubby.WatchOptions{Recursive: true})
		must(t, c.admin.Delete(t.Context(), "/app/team/key"))
		c.setACL("/app/team", rootNames)
		c.set("/acl/ops", "n0")
		must(t, errOf(c.Node(1).Stat(t.Context(), "/app"))) // The node has applied all of that.
		for e, err := range events {
			if !errors.Is(err, chubby.ErrLagged) && e.Kind != chubby.EventLeaderChanged {
				t.Fatalf("got %v %s and %v, want ErrLagged", e.Kind, e.Path, err)
			}
		}
	})
}

// A slow Observe that finds events from while it had no right reads the state once, and then waits again.
func TestObserveWaitsAgainAfterItsRightReturns(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, reader *chubby.Client, principal string) {
		c.createDir("/vault", chubby.ACLNames{Read: "ops"})
		c.set("/acl/ops", principal)
		c.set("/vault/key", "first")
		var got []string
		for e, err := range reader.Observe(within(t, time.Minute), "/vault/key") {
			if errors.Is(err, context.DeadlineExceeded) {
				break // Virtual time passes only while the loop waits.
			}
			must(t, err)
			if got = append(got, string(e.Data)); len(got) == 1 {
				c.set("/acl/ops", "n0")
				c.set("/vault/key", "hidden")
				c.set("/vault/key", "last")
				c.set("/acl/ops", principal)
				must(t, errOf(reader.Get(t.Context(), "/vault/key")))
			}
		}
		if want := []string{"first", "last"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
