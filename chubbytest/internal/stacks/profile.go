package stacks

import (
	"context"
	"fmt"
	"regexp"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync/atomic"
)

// Label is a profiler label. A goroutine inherits it from the goroutine that starts it, so the label
// tells on whose behalf a goroutine runs.
type Label string

// labels counts for the whole process, because a profile has the goroutines of all tests.
var labels atomic.Int64

// NewLabel returns a label that no goroutine has yet.
func NewLabel() Label { return Label(fmt.Sprint("chubbytest-", labels.Add(1))) }

// Apply gives the calling goroutine the label l, in place of the labels that it has.
func (l Label) Apply() {
	pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("owner", string(l))))
}

// Unlabel removes the labels of the calling goroutine.
func Unlabel() { pprof.SetGoroutineLabels(context.Background()) }

// Profile has the distinct stacks of the goroutines with each label.
type Profile map[Label][]Stack

// TakeProfile returns the goroutines that have a label. It returns an error if it does not understand
// the runtime's text, so that the caller never takes unknown text for "no goroutines".
func TakeProfile() (Profile, error) {
	probe, text := NewLabel(), make(chan string)
	go writeProfile(probe, text)
	return parseProfile(<-text, probe)
}

func writeProfile(probe Label, to chan<- string) {
	probe.Apply()
	var text strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&text, 1) // a Builder cannot fail
	to <- text.String()
}

var labelPattern = regexp.MustCompile(`chubbytest-\d+`)

// parseProfile reads a profile, in which it must find writeProfile with the label probe.
func parseProfile(text string, probe Label) (Profile, error) {
	p := make(Profile)
	for record := range strings.SplitSeq(text, "\n\n") {
		head, frames, _ := strings.Cut(record, "#\t")
		label := Label(labelPattern.FindString(head))
		if label == "" {
			continue
		}
		var stack Stack
		for line := range strings.SplitSeq(frames, "#\t") { // address, function+offset, file:line
			if f := strings.Fields(line); len(f) >= 3 {
				function, _, _ := strings.Cut(f[1], "+0x")
				stack = append(stack, Frame{function, f[len(f)-1]})
			}
		}
		p[label] = append(p[label], stack)
	}
	if !slices.ContainsFunc(p[probe], func(s Stack) bool { return s.Calls("stacks.writeProfile") }) {
		return nil, fmt.Errorf("the goroutine profile of %s has an unknown format", runtime.Version())
	}
	return p, nil
}

// Where is [Stack.Where] for the goroutine with the label l that runs the function whose name ends in
// suffix. It returns "" if there is no such goroutine, or if the runtime's text is unknown.
func (l Label) Where(suffix string) string {
	p, _ := TakeProfile()
	for _, s := range p[l] {
		if s.Calls(suffix) {
			return s.Where()
		}
	}
	return ""
}
