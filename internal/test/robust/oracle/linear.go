package oracle

import (
	"fmt"
	"io"
	"time"

	"github.com/anishathalye/porcupine"
)

// Never is the return time of a call whose outcome is unknown: it may happen at any time after its beginning.
const Never = int64(1000 * time.Hour)

// Linear is O1: the calls can be put in one order in which each happens between its beginning and its end and answers as
// the model says. An undecided check is wrong too: the history is too long then. picture draws what does not fit.
func Linear(name string, m porcupine.Model, history []porcupine.Operation, patience time.Duration) (wrong []string, picture func(io.Writer) error) {
	result, info := porcupine.CheckOperationsVerbose(m, history, patience)
	picture = func(w io.Writer) error { return porcupine.Visualize(m, info, w) }
	switch result {
	case porcupine.Illegal:
		return []string{fmt.Sprintf("O1: %d calls on %s cannot be put in one order", len(history), name)}, picture
	case porcupine.Unknown:
		return []string{fmt.Sprintf("O1: %d calls on %s are undecided after %v", len(history), name, patience)}, picture
	}
	return nil, nil
}

// Accounts is how many files the transactions of Bank move something between.
const Accounts = 3

// Transfer moves one from an account to another if both hold what the caller expects. A Transfer between the same accounts
// only looks.
type Transfer struct {
	From, To int
	Expected [Accounts]int
}

// Balance is the answer: whether it was done, and what all accounts held before, or after if it was.
type Balance struct {
	Unknown bool // it may have happened, or may yet
	Done    bool
	Values  [Accounts]int
}

// Bank is the model of transactions over several files. Each starts with start.
func Bank(start int) porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any {
			var s [Accounts]int
			for i := range s {
				s[i] = start
			}
			return []any{s}
		},
		Step: func(state, input, output any) []any {
			s, t, b := state.([Accounts]int), input.(Transfer), output.(Balance)
			fits := t.From != t.To && s[t.From] == t.Expected[t.From] && s[t.To] == t.Expected[t.To]
			next := s
			if fits {
				next[t.From]--
				next[t.To]++
			}
			switch {
			case b.Unknown && fits:
				return []any{s, next}
			case b.Unknown:
				return []any{s}
			case b.Done != fits || b.Values != next:
				return nil
			}
			return []any{next}
		},
		DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v -> %+v", input, output) },
	}
	return m.ToModel()
}
