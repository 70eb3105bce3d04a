package monitor

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"
	"unsafe"
)

// The list of recent events that a node keeps for operators stays within a fixed memory limit,
// however often locks change hands.
func TestHistoryStaysWithinMemoryBound(t *testing.T) {
	// A flood of events about locks must not push out events about the cell, such as a change of
	// Raft leader.
	synctest.Test(t, func(t *testing.T) {
		l := New(Config{Logger: slog.New(slog.DiscardHandler)})
		l.CellHistory.addEvent(Event{Kind: Led, Who: "a"})
		long := strings.Repeat("界", 2000)
		for i := range 50 * 6 {
			for j := range 20 {
				if name := fmt.Sprint(i, "-", j, long); l.LockHistory.admitEvent(Elected) {
					l.LockHistory.addEvent(Event{Kind: Elected, Path: "/" + name, Who: name, Before: name})
				}
			}
			time.Sleep(10 * time.Second)
		}
		size := unsafe.Sizeof(*l)
		seen := 0
		for _, events := range []*History{&l.CellHistory, &l.LockHistory} {
			size += uintptr(events.maxEvents) * unsafe.Sizeof(Event{})
			for _, e := range events.LastHour() {
				texts := len(e.Path) + len(e.Who) + len(e.Before)
				if int(unsafe.Sizeof(e))+texts > 256 || !utf8.ValidString(e.Path+e.Who+e.Before) {
					t.Fatalf("%d bytes: %+v", int(unsafe.Sizeof(e))+texts, e)
				}
				size += uintptr(texts)
				seen++
			}
		}
		if size > 70<<10 {
			t.Errorf("%d bytes", size)
		}
		if seen != l.LockHistory.maxEvents+1 || len(l.CellHistory.LastHour()) != 1 {
			t.Errorf("%d events, %d of the cell", seen, len(l.CellHistory.LastHour()))
		}
		if e := l.LockHistory.LastHour()[l.LockHistory.maxEvents-1]; e.More < 50 || !strings.Contains(e.Path, "…") {
			t.Errorf("the last one: %+v", e)
		}
		time.Sleep(time.Hour)
		if n := len(l.LockHistory.LastHour()) + len(l.CellHistory.LastHour()); n != 0 {
			t.Errorf("%d events after an hour", n)
		}
	})
}

// When a member is unreachable for two hours, a node's event history shows one event with the full
// duration, although the history normally covers only the last hour.
func TestLastingConditionIsOneHistoryEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Config{Logger: slog.New(slog.DiscardHandler)})
		want := func(open bool, lasted time.Duration) {
			t.Helper()
			if all := l.CellHistory.LastHour(); len(all) != 1 || all[0].Open != open || all[0].Lasted != lasted || all[0].Who != "b" {
				t.Errorf("%+v, want one of %v", all, lasted)
			}
		}
		l.CellHistory.endOpenEvent(Silent, "b")
		for i := range 2 * 60 {
			l.CellHistory.beginOpenEvent(Event{Kind: Silent, Who: "b"}, time.Duration(i)*time.Minute+2*time.Second)
			time.Sleep(time.Minute)
		}
		want(true, 2*time.Hour+2*time.Second)
		l.CellHistory.endOpenEvent(Silent, "a")
		want(true, 2*time.Hour+2*time.Second)
		l.CellHistory.endOpenEvent(Silent, "b")
		time.Sleep(59 * time.Minute)
		want(false, 2*time.Hour+2*time.Second)
		time.Sleep(time.Minute)
		l.CellHistory.beginOpenEvent(Event{Kind: Silent, Who: "b"}, 3*time.Second)
		time.Sleep(time.Second)
		l.CellHistory.endOpenEvent(Silent, "b")
		time.Sleep(time.Minute)
		want(false, 4*time.Second)
	})
}
