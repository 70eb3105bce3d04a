package stacks

import (
	"regexp"
	"runtime"
	"slices"
	"strings"
)

// Bubble identifies a bubble of testing/synctest. It is "" if the runtime's text is unknown.
type Bubble string

var bubblePattern = regexp.MustCompile(`synctest bubble \d+`)

// CurrentBubble returns the bubble of the calling goroutine.
func CurrentBubble() Bubble {
	text := make([]byte, 512)
	return Bubble(bubblePattern.Find(text[:runtime.Stack(text, false)]))
}

// Hang is the goroutine that most likely keeps a bubble's test from continuing.
type Hang struct {
	State string // in the runtime's words, such as "IO wait"
	Stack Stack
	// Deadlock is set if the goroutine waits for a mutex, and nothing in the bubble runs or waits for
	// input. Then the cause is not a slow machine.
	Deadlock bool
}

// FindHang examines a bubble that makes no progress. It returns the zero Hang if the runtime's text is
// unknown.
func (b Bubble) FindHang() Hang { return b.parseHang(dumpGoroutines()) }

// Calls reports whether a goroutine of the bubble is in function. It is false if the runtime's text is unknown.
func (b Bubble) Calls(function string) bool {
	return b != "" && slices.ContainsFunc(strings.Split(dumpGoroutines(), "\n\n"), func(record string) bool {
		return Bubble(bubblePattern.FindString(record)) == b && strings.Contains(record, function)
	})
}

func dumpGoroutines() string {
	text := make([]byte, 16<<20)
	return string(text[:runtime.Stack(text, true)])
}

func (b Bubble) parseHang(dump string) Hang {
	var locking, active, test Hang
	for record := range strings.SplitSeq(dump, "\n\n") {
		header, frames, _ := strings.Cut(record, "\n")
		if b == "" || Bubble(bubblePattern.FindString(header)) != b {
			continue
		}
		_, state, _ := strings.Cut(header, "[")
		state, _, _ = strings.Cut(state, ",")
		h := Hang{State: state, Stack: parseFrames(frames)}
		switch {
		case strings.Contains(state, "Mutex"):
			locking = preferService(locking, h)
		case !strings.Contains(state, "(durable)"):
			active = preferService(active, h)
		case h.Stack.Calls("testing.tRunner") && len(h.Stack.Service()) > 0: // in the setup or a cleanup
			test = h
		}
	}
	if locking.State != "" && active.State == "" {
		locking.Deadlock = true
		return locking
	}
	return preferService(preferService(active, locking), test)
}

// preferService returns a, unless it is zero or only b is in the service's code.
func preferService(a, b Hang) Hang {
	if a.State == "" || len(a.Stack.Service()) == 0 && len(b.Stack.Service()) > 0 {
		return b
	}
	return a
}

// parseFrames reads pairs of lines: a function with its arguments, and its indented place.
func parseFrames(text string) (s Stack) {
	function := ""
	for line := range strings.SplitSeq(text, "\n") {
		if place, ok := strings.CutPrefix(line, "\t"); ok {
			place, _, _ = strings.Cut(place, " +0x")
			s = append(s, Frame{function, place})
		} else if creator, ok := strings.CutPrefix(line, "created by "); ok {
			function, _, _ = strings.Cut(creator, " ")
		} else {
			function = line[:max(strings.LastIndex(line, "("), 0)]
		}
	}
	return s
}
