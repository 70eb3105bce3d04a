//go:build linux

package main

import (
	"fmt"
	"testing"
	"time"
)

// A benchmark that runs chubby on Kubernetes can tell from the replicas' logs when no replica was
// leading, or two were leading at once.
func TestPeriodsFindGapsAndOverlappingLeaders(t *testing.T) {
	// The logs of different replicas can arrive out of order.
	then := now() - time.Minute
	line := func(word string, second int) string {
		return fmt.Sprint(word, " ", int64(then+time.Duration(second)*time.Second))
	}
	var r periods
	r.recordLine("a", line("leads", -5))
	r.recordLine("b", line("leads", 13))
	r.recordLine("a", line("ends", 10))
	if who, err := r.leader(); who != "b" {
		t.Errorf("%q leads, %v", who, err)
	}
	if leaders, longest, err := r.summarizeSince(then); leaders != 2 || longest != 3*time.Second || err != nil {
		t.Errorf("%d led, %v without a leader, %v", leaders, longest, err)
	}
	r.recordLine("c", line("leads", 20))
	if who, err := r.leader(); err == nil {
		t.Errorf("only %q leads, but two do", who)
	}
	r.recordLine("b", line("ends", 21))
	if _, _, err := r.summarizeSince(then); err == nil {
		t.Error("two led for a second, and nobody says so")
	}
}
