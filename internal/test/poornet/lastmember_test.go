package poornet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// A client with one address asks for the other members again when the quorum has returned.
func TestSecondLifelineReturnsWithQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newPlainCell(t, 3)
		client := cell.DialWith(func(o *chubby.DialOptions) { o.ReleaseOnCrash, o.Addrs = true, o.Addrs[:1] })
		_, err := client.Lock(t.Context(), "/job")
		must(t, err)
		for i := range 3 {
			cell.Kill(i)
		}
		cell.Restart(0)
		time.Sleep(15 * time.Second)
		cell.Restart(1)
		time.Sleep(10 * time.Second)
		if s := client.CrashStatus(); len(s.Lifelines) != 2 {
			t.Errorf("got %+v, want 2 lifelines", s)
		}
	})
}

// A client gets its lock back although the last member of a cell without a quorum freezes.
func TestClientLeavesDeadLastMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newPlainCell(t, 3)
		lock, err := cell.Dial().Lock(t.Context(), "/job")
		must(t, err)
		cell.Kill(1)
		cell.Kill(2)
		time.Sleep(15 * time.Second)
		freeze(t, cell, 0)
		cell.Restart(1)
		cell.Restart(2)
		time.Sleep(10 * time.Second)
		must(t, lock.Context().Err())
		must(t, lock.Unlock(within(t, time.Second)))
	})
}
