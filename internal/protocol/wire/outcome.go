package wire

import (
	"fmt"

	"github.com/chubbygo/chubby/internal/state/command"
)

// Outcome is the result of one attempt to execute a command. It crosses the wire: append at the
// end, do not renumber.
type Outcome uint8

const (
	Applied    Outcome = iota + 1 // the state machine responded
	Refused                       // this copy is not in the log and will not be
	Unknown                       // this copy may be in the log, or may get there
	Overloaded                    // refused because a queue is full
	NoSpace                       // refused because the cell's state is at a limit
)

// AppendOutcome encodes the outcome of an attempt, with the result if there is one.
func AppendOutcome(dst []byte, s Outcome, r *command.Result) []byte {
	dst = append(dst, byte(s))
	if s == Applied {
		dst = command.AppendResult(dst, r)
	}
	return dst
}

// ParseOutcome decodes what AppendOutcome wrote, and returns the bytes that follow it.
func ParseOutcome(b []byte) (s Outcome, r command.Result, rest []byte, err error) {
	if len(b) == 0 || b[0] < byte(Applied) || b[0] > byte(NoSpace) {
		return 0, r, nil, fmt.Errorf("%w: outcome of a command", ErrMessage)
	}
	s, rest = Outcome(b[0]), b[1:]
	if s == Applied {
		rest, err = command.DecodeResult(rest, &r)
	}
	return s, r, rest, err
}
