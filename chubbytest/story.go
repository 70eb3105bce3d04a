package chubbytest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	storyLines     = 18 // of a failure message, without the command that repeats it
	reportedByTest = "see the error above"
)

// story is what has happened since the latest fault struck, and the first failure. It is safe for
// concurrent use. Only fail and tell may be called outside the bubble.
type story struct {
	mu sync.Mutex

	announced string // the fault that is being aimed
	fault     string // the fault that has struck last; "" before the first
	struck    bool   // the story of the announced fault has begun
	began     time.Time
	events    []string
	suspect   suspect

	gaps    []string // what the faults could not test
	failure string   // the whole message
	ended   bool
}

// suspect is a call that a fault has hit, and the mistake that this would expose.
type suspect struct {
	kind string
	hint string
	// always is set if the call returns no data. Other calls may be reads, which do no harm when they
	// are late or repeated. They are blamed only if the test fails during a call of their kind.
	always bool
}

func (s *story) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = time.Now()
}

// announce names the next fault. The story of the previous fault continues until the next one
// strikes, because damage may show only under new load.
func (s *story) announce(fault string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.announced, s.struck = fault, false
}

// repeat lets the announced fault begin a new story when it strikes again.
func (s *story) repeat() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.struck = false
}

// strike begins the story of the announced fault with the situation, unless that story has begun.
func (s *story) strike(situation string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.struck {
		return
	}
	s.struck = true
	before := "Check has passed"
	if s.fault != "" && s.fault != s.announced {
		before += " after " + s.fault
	}
	s.fault, s.began, s.events, s.suspect = s.announced, time.Now(), nil, suspect{}
	s.noteLocked(before + situation)
}

func (s *story) hasFault() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fault != ""
}

// note adds an event.
func (s *story) note(format string, args ...any) {
	event := fmt.Sprintf(format, args...)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noteLocked(event)
}

func (s *story) noteLocked(event string) {
	if !s.ended {
		s.events = append(s.events, fmt.Sprintf("%6.1fs  %s", time.Since(s.began).Seconds(), oneLine(event)))
	}
}

func oneLine(text string) string { return strings.ReplaceAll(text, "\n", "; ") }

// noteGap records something that the announced fault could not test.
func (s *story) noteGap(format string, args ...any) {
	gap := fmt.Sprintf(format, args...)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gaps = append(s.gaps, s.announced+" "+gap)
}

// blame sets the hint for a failure that the call c may cause.
func (s *story) blame(c *call, hint string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.suspect = suspect{kind: c.kind, hint: hint, always: c.isWrite}
}

// advise sets the hint for any failure.
func (s *story) advise(hint string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.suspect = suspect{hint: hint, always: true}
}

// guess returns the hint for a failure of Check, or "".
func (s *story) guess() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.suspect.explain(nil)
}

// explain returns the hint for a failure during the call c, which may be nil.
func (s suspect) explain(c *call) string {
	if s.always || c != nil && c.kind == s.kind {
		return s.hint
	}
	return ""
}

// failByTest records that the user's test has reported an error, during the call c if that is not nil.
func (s *story) failByTest(c *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c == nil {
		s.noteLocked("the test fails")
	} else {
		s.noteLocked(fmt.Sprint("the test fails during ", c))
	}
	s.failLocked(reportedByTest, s.suspect.explain(c))
}

// fail records a failure, unless there has been one.
func (s *story) fail(problem, hint string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failLocked(problem, hint)
}

func (s *story) failLocked(problem, hint string) {
	stage := "at " + s.fault
	switch {
	case s.ended:
		stage, s.events = "after the last fault", nil
	case s.fault == "":
		stage = "before the first fault"
	}
	s.failure = cmp.Or(s.failure, formatFailure(stage+": "+problem, s.events, hint))
	s.ended = true
}

// reject records a failure of the whole seed, which lists the gaps instead of events.
func (s *story) reject(problem, hint string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var lines []string
	for _, gap := range s.gaps {
		lines = append(lines, "    "+gap)
	}
	s.failure = cmp.Or(s.failure, formatFailure("because "+problem, lines, hint))
}

// formatFailure leaves out the events in the middle that do not fit into storyLines.
func formatFailure(problem string, events []string, hint string) string {
	if hint != "" {
		hint = "\nHint: " + hint
	}
	if room := max(storyLines-1-strings.Count(problem+hint, "\n"), 7); len(events) > room {
		head, omitted := room/2, len(events)-room+1
		events = slices.Concat(events[:head], []string{fmt.Sprintf("         (%d more)", omitted)}, events[head+omitted:])
	}
	return strings.Join(append([]string{problem}, events...), "\n") + hint
}

// end ignores further events.
func (s *story) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
}

func (s *story) hasEnded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended
}

func (s *story) hasFailed() bool {
	failure, _ := s.tell()
	return failure != ""
}

func (s *story) tell() (failure string, gaps []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure, s.gaps
}
