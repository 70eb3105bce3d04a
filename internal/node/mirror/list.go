package mirror

import (
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/sum"
)

// namesMax is how many names nameOf can give.
const namesMax = 26 * 26 * 26 * 26

// nameOf returns partaaaa, partaaab and so on.
func nameOf(number int) string {
	return fmt.Sprintf("part%c%c%c%c", 'a'+number/26/26/26%26, 'a'+number/26/26%26, 'a'+number/26%26, 'a'+number%26)
}

// piece is an element of a list. Each save repeats the list, so a piece is only one integer: the number
// of its name, then 31 bits of the checksum of its label's nonce, and then a bit that marks a draft.
type piece uint64

func pieceOf(number int, l label) piece {
	p := piece(uint64(number)<<32 | sum.OfString(l.Nonce)>>33<<1)
	if l.Draft {
		p |= 1
	}
	return p
}

func (p piece) number() int   { return int(p >> 32) }
func (p piece) isDraft() bool { return p&1 != 0 }

// list says what lies below the keys of the copy or the changes. For each key, the newest value that has it counts.
// A lap writes all keys again, one piece at a time, and then drops all that was in the list when it began.
type list struct {
	OnCopy bool      `json:",omitempty"` // the backup in the copy lies below the pieces
	Pieces []piece   // the oldest first
	New    int       `json:",omitempty"` // how many of the newest pieces no earlier save has listed
	Next   []byte    `json:",omitempty"` // the first key that the lap has not written; empty if none runs
	Old    int       `json:",omitempty"` // how many of the oldest pieces the lap will drop
	Kept   int       // how many pieces the last lap has left
	Ended  time.Time // when that lap ended; only for costs and lifecycle rules
}

func (l list) isValid() bool { return 0 <= l.Old && l.Old <= len(l.Pieces) }

func (l list) isInLap() bool { return len(l.Next) > 0 }

func (l list) uses(number int) bool {
	return slices.ContainsFunc(l.Pieces, func(p piece) bool { return p.number() == number })
}

// without returns the pieces of l that other lacks.
func (l list) without(other list) []piece {
	return slices.DeleteFunc(slices.Clone(l.Pieces), func(p piece) bool { return slices.Contains(other.Pieces, p) })
}

// fitsCopy reports whether a copy may have this list; see step 16 of the argument.
func (l list) fitsCopy() bool {
	return !l.OnCopy && !l.isInLap() && !slices.ContainsFunc(l.Pieces, piece.isDraft)
}
