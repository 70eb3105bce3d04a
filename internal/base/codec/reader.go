// Package codec turns values into bytes and back. Messages and commands have one layout each, which
// a Coder runs in both directions. Snapshots are decoded with a Reader, because their readers also
// build indexes and check invariants.
package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Reader takes values off the front of a byte slice. It keeps the first error, and every value read
// after that is zero. So a decoder reads all its fields and looks at the error once.
//
// A Reader accepts one encoding for each value, never panics, and allocates nothing for a length
// that is only announced.
type Reader struct {
	b         []byte
	err       error
	malformed error
}

// Reset makes r read b. All errors of r will wrap malformed.
func (r *Reader) Reset(b []byte, malformed error) { r.b, r.err, r.malformed = b, nil, malformed }

// Fail records an error, unless there is one already, and drops the rest of the input.
func (r *Reader) Fail(format string, args ...any) {
	if r.err == nil { // A decoder runs on after an error, and must not allocate for each further field.
		r.setError(fmt.Errorf(format, args...))
	}
}

// errTruncated is made once, so that Byte and Take call nothing and the compiler inlines them.
var errTruncated = errors.New("cut off")

func (r *Reader) setError(err error) {
	if r.err == nil {
		r.err = err
	}
	r.b = nil
}

// Err returns the first error.
func (r *Reader) Err() error {
	if r.err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", r.malformed, r.err)
}

// End is Err for a decoder that has read all its fields: bytes that are left over are an error.
func (r *Reader) End() error {
	if len(r.b) > 0 {
		r.Fail("%d bytes too many", len(r.b))
	}
	return r.Err()
}

// Rest returns the bytes that have not been read yet. It does not consume them.
func (r *Reader) Rest() []byte { return r.b }

// Take reads n bytes, which alias the input. It returns nil if n is 0.
func (r *Reader) Take(n uint64) []byte {
	if n > uint64(len(r.b)) {
		r.setError(errTruncated)
		return nil
	}
	if n == 0 {
		return nil
	}
	v := r.b[:n:n]
	r.b = r.b[n:]
	return v
}

// Count checks n, the announced length of a list whose elements take at least size bytes each. It
// returns 0 if the rest of the input is too short for that, so the caller may allocate for the
// result.
func (r *Reader) Count(n uint64, size int) int {
	if n > uint64(len(r.b)/size) {
		r.Fail("a list of %d in %d bytes", n, len(r.b))
		return 0
	}
	return int(n)
}

// Byte reads one byte.
func (r *Reader) Byte() byte {
	if len(r.b) == 0 {
		r.setError(errTruncated)
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

// Flags reads a byte in which only the bits of known may be set.
func (r *Reader) Flags(known byte) byte {
	v := r.Byte()
	if v&^known != 0 {
		r.Fail("flags %#x", v)
		return 0
	}
	return v
}

// Bool reads a byte that is 0 or 1.
func (r *Reader) Bool() bool { return r.Flags(1) != 0 }

// Uint32 reads four bytes, little-endian.
func (r *Reader) Uint32() uint32 {
	if b := r.Take(4); b != nil {
		return binary.LittleEndian.Uint32(b)
	}
	return 0
}

// Uint64 reads eight bytes, little-endian.
func (r *Reader) Uint64() uint64 {
	if b := r.Take(8); b != nil {
		return binary.LittleEndian.Uint64(b)
	}
	return 0
}

// Uvarint reads a uvarint in its shortest form.
func (r *Reader) Uvarint() uint64 {
	if len(r.b) > 0 && r.b[0] < 0x80 { // fast path: most numbers fit in one byte
		v := r.b[0]
		r.b = r.b[1:]
		return uint64(v)
	}
	v, n := binary.Uvarint(r.b)
	if n <= 0 || n > 1 && r.b[n-1] == 0 { // truncated, above 64 bits, or not the shortest form
		r.Fail("number")
		return 0
	}
	r.b = r.b[n:]
	return v
}

// Fit returns v, a value that was just read. It fails if v needs more than the given number of
// bits.
func (r *Reader) Fit(v uint64, bits uint) uint64 {
	if v>>bits != 0 {
		r.Fail("%d does not fit %d bits", v, bits)
		return 0
	}
	return v
}
