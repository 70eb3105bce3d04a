package state

import (
	"testing"

	"github.com/chubbygo/chubby/internal/state/command"
)

// A change that a watcher could not read interrupts the watches at and below the entry whose list
// hid it, even if the right is back.
func TestHiddenEventInterruptsWatchesUnderItsList(t *testing.T) {
	m := NewMachine(New("local", 1))
	openSessions(t, m, 1)
	do := func(c command.Command) {
		t.Helper()
		if r := apply(t, m, &c); r.Code != command.OK {
			t.Fatalf("%v of %s: %v", c.Kind, c.Path, r.Code)
		}
	}
	do(command.Command{Kind: command.KindSet, Path: "/app/config"})
	do(command.Command{Kind: command.KindSetACL, Path: "/", ACL: command.ACL{Read: "all", Write: "all", Change: "all"}})
	do(command.Command{Kind: command.KindSet, Path: "/acl/all", Data: []byte("*")})
	do(command.Command{Kind: command.KindSetACL, Path: "/app", ACL: command.ACL{Read: "few"}})
	m.Publish()
	do(command.Command{Kind: command.KindSet, Path: "/app/config", Data: []byte("secret")})
	do(command.Command{Kind: command.KindSetACL, Path: "/app", ACL: command.ACL{Read: "all"}})
	root, events := m.Publish()
	change := &events[0]
	if change.Path != "/app/config" || root.MayHear("watcher", change) {
		t.Fatalf("got %+v, want a hidden change of /app/config", change)
	}
	for path, want := range map[string]bool{"/": false, "/app": true, "/app/config": true} {
		if got := root.Interrupts("watcher", path, change); got != want {
			t.Errorf("the watch of %s is interrupted: %v, want %v", path, got, want)
		}
	}
}
