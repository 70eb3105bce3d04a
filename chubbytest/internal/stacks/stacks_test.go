package stacks

import (
	"testing"
	"testing/synctest"
)

func park(until chan struct{}) { <-until }

// The profile and the stack dump of the running release of Go are understood.
func TestRuntimeTextIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		label, done := NewLabel(), make(chan struct{})
		defer close(done)
		label.Apply()
		go park(done)
		Unlabel()
		synctest.Wait()
		if p, err := TakeProfile(); err != nil || len(p[label]) != 1 || !p[label][0].Calls(".park") {
			t.Errorf("got %v, %v; want the goroutine in park", p[label], err)
		}
		if h := CurrentBubble().FindHang(); h.State != "running" || !h.Stack.Calls(".FindHang") {
			t.Errorf("got %+v, want this goroutine", h)
		}
	})
}

func TestUnknownProfileIsAnError(t *testing.T) {
	for _, text := range []string{"", "chubbytest-1\n  at stacks.writeProfile", "#\t0x1\tstacks.writeProfile+0x1\tx.go:1"} {
		if _, err := parseProfile(text, "chubbytest-1"); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

const locking = "goroutine 7 [sync.Mutex.Lock, synctest bubble 1]:\nsync.(*Mutex).Lock(...)\n\t/go/mutex.go:4\nmain.(*shop).sell(0x1)\n\t/my shop/main.go:9 +0x1\n\n"

func TestParseHang(t *testing.T) {
	const where = ", in\n    main.(*shop).sell (main.go:9)"
	for name, c := range map[string]struct {
		dump, where string
		deadlock    bool
	}{
		"mutex":               {locking, where, true},
		"slow machine":        {locking + "goroutine 8 [runnable, synctest bubble 1]:\n", where, false},
		"another test runs":   {locking + "goroutine 8 [runnable, synctest bubble 12]:\n", where, true},
		"text of a future Go": {"task 7 waits in main.sell", "", false},
	} {
		if h := Bubble("synctest bubble 1").parseHang(c.dump); h.Stack.Where() != c.where || h.Deadlock != c.deadlock {
			t.Errorf("%s: got %+v", name, h)
		}
	}
}

func TestIsServiceCode(t *testing.T) {
	for function, want := range map[string]bool{
		"main.run": true, "example.com/shop.run": true, "github.com/chubbygo/chubby/examples/orders.serve": true,
		"time.Sleep": false, "net/http.Serve": false, "github.com/chubbygo/chubby.(*Client).Lock": false,
	} {
		if got := isServiceCode(function); got != want {
			t.Errorf("%s: got %v, want %v", function, got, want)
		}
	}
}

func FuzzRuntimeText(f *testing.F) {
	f.Add(locking)
	f.Add("# labels: chubbytest-1\n#\t0x1\tstacks.writeProfile+0x1\tx.go:1\n")
	f.Fuzz(func(t *testing.T, text string) {
		if p, err := parseProfile(text, "chubbytest-1"); err == nil && len(p) == 0 {
			t.Error("an empty profile is accepted")
		}
		if h := Bubble("synctest bubble 1").parseHang(text); h.Deadlock && h.State == "" {
			t.Errorf("a deadlock without a goroutine%s", h.Stack.Where())
		}
	})
}
