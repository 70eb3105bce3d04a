package main

import (
	"testing"
	"time"
)

func TestTimes(t *testing.T) {
	var a, b times
	if a.at(0.99) != 0 {
		t.Error("no times, and a quantile of them")
	}
	for i := range 1000 {
		a.add(time.Duration(i+1) * time.Millisecond)
		b.add(0)
	}
	a.merge(&b)
	for q, want := range map[float64]time.Duration{0.25: 0, 0.75: 500 * time.Millisecond, 0.995: 990 * time.Millisecond, 1: time.Second} {
		if got := a.at(q); got < want || got > want+want/20+time.Microsecond {
			t.Errorf("at %v: got %v, want %v", q, got, want)
		}
	}
}
