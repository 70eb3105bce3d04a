package wire

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/codec"
)

// ErrMessage means that a payload is not the message that its frame promises.
var ErrMessage = errors.New("bad message")

// Integers have fixed widths and byte strings a u32 length, so that each message has exactly one encoding.

func putBytes[T ~[]byte | ~string](b []byte, s T) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(s)))
	return append(b, s...)
}

func putBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

var le = binary.LittleEndian

// decoder reads the parts of messages.
type decoder struct{ codec.Reader }

func newDecoder(b []byte) (d decoder) {
	d.Reset(b, ErrMessage)
	return d
}

// finish returns the message v, or an error if d has failed or has bytes left.
func finish[T any](d *decoder, v T) (T, error) {
	if err := d.End(); err != nil {
		var zero T
		return zero, err
	}
	return v, nil
}

// bytes returns a part of the input, nil if it is empty. So the input must not change after it was decoded.
func (d *decoder) bytes() []byte  { return d.Take(uint64(d.Uint32())) }
func (d *decoder) string() string { return string(d.bytes()) }

// count reads the length of a list whose elements take at least size bytes each.
func (d *decoder) count(size int) int { return d.Count(uint64(d.Uint32()), size) }

// list reads such a list, nil if it is empty.
func list[T any](d *decoder, size int, element func() T) []T {
	n := d.count(size)
	all := slices.Grow([]T(nil), n)
	for range n {
		all = append(all, element())
	}
	return all
}

// size reads a number that fits an int on every machine.
func (d *decoder) size() int { return int(d.Fit(d.Uint64(), 31)) }

// duration reads a duration that is not negative.
func (d *decoder) duration() time.Duration { return time.Duration(d.Fit(d.Uint64(), 63)) }
