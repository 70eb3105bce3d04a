package join

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/base/notice"
)

// This file says why a node is in no cell. The status and the error of WaitReady have all causes. The log
// and the errors of calls have only the cause to fix first, and name the next cause when that one has ended.

const (
	maxLoggedAddrs     = 3   // of a group of addresses with the same cause
	maxLoggedAddrBytes = 250 // for the errors of addresses, but the first error is never cut
)

// waitReason has the causes that one round has found. It needs why, or at least one group in failed.
type waitReason struct {
	portMismatch string
	failed       []addrFailure
	ruleWhy      error // why the rules wait; nil if they have chosen a step
	why          error // ruleWhy with the mirror's obstacle, or the error of the step
}

func (r *Joiner) explainWait(s Planner, round map[string]PollResult, ruleWhy, why error) waitReason {
	named := s.Addrs()
	if s.bootstrapsByExpect() {
		named = s.Join
	}
	return waitReason{r.config.describePortMismatch(), r.groupFailedAddrs(named, round, s.bootstrapsByExpect()), ruleWhy, why}
}

// Error returns every cause with its fix.
func (w waitReason) Error() string {
	parts := []string{w.portMismatch}
	for _, f := range w.failed {
		parts = append(parts, f.describe(strings.Join(f.addrs, ", ")))
	}
	if w.why != nil {
		parts = append(parts, w.why.Error())
	}
	return joinClauses(parts...)
}

func (w waitReason) Unwrap() error { return w.why }

// MainCause returns err with only the cause to fix first, if err is a NotJoinedReason. It returns other errors unchanged.
func MainCause(err error) error {
	if w, ok := errors.AsType[waitReason](err); ok {
		return errors.New(w.mainCause())
	}
	return err
}

// mainCause returns the cause to fix first, with its fix.
func (w waitReason) mainCause() string {
	cause := summarizeError(w.why)
	describe := func(f addrFailure) string { return f.describe(notice.List(slices.Clone(f.addrs), maxLoggedAddrs)) }
	if i := slices.IndexFunc(w.failed, func(f addrFailure) bool { return f.rejection != nil }); i >= 0 {
		// The nodes that refuse may be a working cell, so no advice about a missing cell applies.
		cause = describe(w.failed[i]) + ": " + w.failed[i].rejection.Error()
	} else if len(w.failed) > 0 {
		// The rule's text stays, because it says when starting a node can give a second cell.
		cause = joinClauses(describe(w.failed[0]), summarizeError(cmp.Or(w.ruleWhy, w.why)))
	}
	return joinClauses(w.portMismatch, cause) // The mismatch hides no other cause, because a mapped port can explain it.
}

// joinClauses joins the clauses that are not empty.
func joinClauses(clauses ...string) string {
	return strings.Join(slices.DeleteFunc(clauses, func(c string) bool { return c == "" }), "; ")
}

// addrErrors is like the result of errors.Join, for one error per address.
type addrErrors []error

func (e addrErrors) Error() string   { return errors.Join(e...).Error() }
func (e addrErrors) Unwrap() []error { return e }

// summarize returns a few of the errors in one line. Responses come first, because they say more than a failed dial.
func (e addrErrors) summarize() string {
	responses := slices.DeleteFunc(slices.Clone(e), isUnreachable)
	unreachable := slices.DeleteFunc(slices.Clone(e), func(err error) bool { return !isUnreachable(err) })
	sorted := slices.Concat(responses, unreachable)
	text := sorted[0].Error()
	for i, err := range sorted[1:] {
		if len(text)+len(err.Error()) > maxLoggedAddrBytes {
			return fmt.Sprintf("%s, and %d more", text, len(sorted)-1-i)
		}
		text += ", " + err.Error()
	}
	return text
}

// summarizeError returns the text of err, with only a summary of its addrErrors. It returns "" for nil.
func summarizeError(err error) string {
	if err == nil {
		return ""
	}
	if list, ok := errors.AsType[addrErrors](err); ok {
		return strings.Replace(err.Error(), list.Error(), list.summarize(), 1)
	}
	return err.Error()
}

// textWithoutDigits returns text without its digits, so that causes that differ only in a duration
// compare as equal.
func textWithoutDigits(text string) string {
	return strings.Map(func(c rune) rune {
		if '0' <= c && c <= '9' {
			return -1
		}
		return c
	}, text)
}
