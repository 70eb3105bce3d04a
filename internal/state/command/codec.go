package command

import (
	"errors"
	"fmt"

	"github.com/chubbygo/chubby/internal/base/codec"
)

// Version is the first byte of every command, result and log entry.
const Version = 1

// Bounds that the decoders set. A proposer keeps below them; what exceeds them is refused as ErrEncoding.
const (
	OpsMax      = 4096    // conditions, operations and entries in one list
	SessionsMax = 65536   // sessions ended by one command
	EntryMax    = 1024    // commands in a log entry
	EntryBytes  = 2 << 20 // bytes of a log entry
)

// What decoding can find. The text of an error says more.
var (
	// ErrVersion means that a newer release wrote this.
	ErrVersion = errors.New("unknown version of the encoding")
	// ErrKind means a kind of command, condition or operation that this release does not know.
	ErrKind = errors.New("unknown kind")
	// ErrEncoding means bytes that no release writes.
	ErrEncoding = errors.New("malformed encoding")
)

// Append appends the encoding of m to dst: version, kind, and those fields that the kind uses. Other fields
// are not written. It keeps no part of m.
func Append(dst []byte, m *Command) []byte {
	c := codec.Encoder(append(dst, Version, byte(m.Kind)), codec.Compact)
	m.layout(&c, new(reusable), nil)
	return c.Encoded()
}

// Decode reads what [Append] wrote into m, whose slices it reuses. It takes one form only for each command, so that
// encoding again gives the same bytes, and allocates no more than a small multiple of len(b). Data, Old and the
// Values of conditions alias b; strings are copies. After an error m is undefined.
func Decode(b []byte, m *Command) error { return DecodeKnown(b, m, nil) }

// DecodeKnown is Decode for a caller that may have the string of a command's Path already: known returns that
// string, or a copy. m has its Kind by then.
func DecodeKnown(b []byte, m *Command, known func(path []byte) string) error {
	old := reusable{m.Principal, m.Sessions, m.Conds, m.If, m.Then, m.Else}
	*m = Command{}
	c := codec.Decoder(b, codec.Compact, ErrEncoding)
	if err := readVersion(&c); err != nil {
		return err
	}
	if c.U8(&m.Kind); !m.Kind.Known() {
		return fmt.Errorf("%w: command %d", ErrKind, uint8(m.Kind))
	}
	m.layout(&c, &old, known)
	return c.End()
}

// reusable is what a decoder takes over from the previous command, to save allocations.
type reusable struct {
	principal  string // one process sends many commands in a row
	sessions   []uint64
	conds, ifs []Cond
	then, els  []Op
}

// readVersion reads and checks the version byte.
func readVersion(c *codec.Coder) error {
	var v byte
	switch c.U8(&v); {
	case v == Version:
		return nil
	case c.Err() != nil:
		return c.Err()
	}
	return fmt.Errorf("%w: %d; this release reads %d", ErrVersion, v, Version)
}

// list is like [codec.Coder.List], but a decoder refuses more than limit elements, and uses the memory of
// spare if that is large enough.
func list[T any](c *codec.Coder, v *[]T, spare []T, limit, size int) []T {
	n := c.Len(len(*v), size)
	switch {
	case !c.Decodes:
	case n > limit:
		c.Require(false, "a list of %d", n)
	case n > cap(spare):
		*v = make([]T, n)
	default:
		clear(spare[:n])
		*v = spare[:n]
	}
	return *v
}
