package chubbycmd

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// chubby locks lists a lock-delay with its length, even if nobody waits for the lock.
func TestLocksListsLockDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		lost, live := cell.Dial(), cell.Dial()
		for path, c := range map[string]*chubby.Client{"/a": lost, "/b": live} {
			if _, err := c.Lock(t.Context(), path, chubby.LockDelay(time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		cell.CrashClient(lost)
		time.Sleep(30 * time.Second) // longer than the lease
		got, err := collectLocks(t.Context(), live, "/")
		if err != nil || len(got) != 2 || got[0].Path != "/a" || got[0].delay != time.Minute || got[1].delay != 0 {
			t.Errorf("got %+v, %v; want /a with a lock-delay of a minute, and then /b", got, err)
		}
	})
}
