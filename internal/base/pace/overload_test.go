package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

// A queue holds what the cell does in a quarter of a second, at the pace that it has then. While
// nothing moves there is no pace: an election costs nobody who waits anything but its time.
func TestOverloadPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c overloadDetector
		// room is how long the queue may be.
		room := func() int {
			for n := overloadMin; ; n++ {
				if c.isFull(n) {
					return n
				}
			}
		}
		serve := func(perSecond int, d time.Duration) {
			for range d / (10 * time.Millisecond) {
				time.Sleep(10 * time.Millisecond)
				c.recordServed(perSecond / 100)
			}
		}
		want := func(what string, want int) {
			t.Helper()
			if got := room(); got < want*9/10 || got > want*11/10 {
				t.Errorf("%s: room for %d, want %d", what, got, want)
			}
		}
		want("nothing is known", overloadMax)
		serve(20_000, time.Second)
		want("at 20,000 a second", 5000)
		time.Sleep(3 * time.Second)
		want("during an election", 5000)
		serve(20_000, 50*time.Millisecond)
		want("just after it", 5000)
		time.Sleep(3 * time.Second)
		serve(20_000, time.Second)
		want("later", 5000)
		serve(100_000, 3*time.Second)
		want("five times as fast", 25_000)
		serve(10_000, 5*time.Second)
		want("slow again", 2500)
		serve(100, 10*time.Second)
		want("however slow", overloadMin)
		serve(3000, 5*time.Second)
		c.isFull(overloadMin/2 - 1)
		time.Sleep(rateMemory / 2)
		want("the next queue", 3000)
		c.isFull(overloadMin/2 - 1)
		time.Sleep(rateMemory)
		want("much later", overloadMax)
	})
}

// A dialled Client whose member refused a call has no more on its way than the member took, and
// asks it for more room now and then. It forgets after a second, and some it may always try.
func TestShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Calls
		begin := func() (n int) {
			for ; n < overloadMin && c.Begin() == nil; n++ {
			}
			return n
		}
		for range 101 {
			if err := c.Begin(); err != nil {
				t.Fatal(err)
			}
		}
		c.Refuse()
		c.End()
		if n := begin(); n != 0 {
			t.Errorf("%d more than the member took", n)
		}
		for range 32 { // are answered
			c.Serve()
			c.End()
		}
		if n := begin(); n != 32+2 {
			t.Errorf("%d in the place of 32, want 2 more", n)
		}
		time.Sleep(rateSampleMax)
		if n := begin(); n < overloadMin/2 {
			t.Errorf("%d more a second later", n)
		}

		c = Calls{}
		if err := c.Begin(); err != nil {
			t.Fatal(err)
		}
		c.Refuse()
		c.End()
		if n := begin(); n != shareMin {
			t.Errorf("%d may try, want %d", n, shareMin)
		}
	})
}
