package oracle

import (
	"fmt"
	"io"
	"time"

	"github.com/anishathalye/porcupine"
)

// Never is the return time of a call whose outcome is unknown: it may happen at any time after its beginning.
const Never = int64(1000 * time.Hour)

// SettledBy returns the latest time at which a write can take effect, if it returned ErrUncertain at
// the time gaveUp. successes are the successful writes of the same session, in any order. The result
// is the first return of a write that began after gaveUp, or Never. A write that began exactly at
// gaveUp does not count, because virtual time does not tell which of the two came first.
func SettledBy(gaveUp time.Duration, successes []Span) int64 {
	settled := Never
	for _, s := range successes {
		if s.From > gaveUp {
			settled = min(settled, int64(s.To))
		}
	}
	return settled
}

// Linear is O1: the history is linearizable with respect to the model. A check that stays undecided
// also fails, because it means that the history is too long. picture visualizes a violation.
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

// Accounts is the number of files between which the transactions of Bank transfer money.
const Accounts = 3

// Transfer moves one unit between two accounts if both have the balance that the caller expects. A
// Transfer from an account to itself only reads.
type Transfer struct {
	From, To int
	Expected [Accounts]int
}

// Balance is the result of a Transfer: whether it was applied, and the balances of all accounts
// afterwards.
type Balance struct {
	Unknown bool // the transfer may have been applied, or may be applied later
	Done    bool
	Values  [Accounts]int
}

// Bank returns the model of transactions over several files. Each account begins with the balance
// start.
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
