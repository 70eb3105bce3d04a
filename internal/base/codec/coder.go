package codec

import "encoding/binary"

// Form says how a Coder writes lengths and sizes.
type Form bool

const (
	Fixed   Form = false // a length is a U32, and a size is a U64
	Compact Form = true  // both are uvarints
)

// Coder runs a layout: a function that names the fields of a value in the order of their bytes. Each
// method appends its field if the Coder encodes, and fills the field if the Coder decodes. So the two
// directions cannot disagree. Numbers of a fixed width are little-endian.
//
// A layout decodes into a zero value. It must not write to its value while it encodes, because several
// goroutines may encode one value, so each of its own assignments belongs behind Decodes.
//
// No plain method may call a generic method. Where the compiler inlines such a call into another
// package, it moves the field's whole struct to the heap.
type Coder struct {
	Decodes bool

	form Form
	in   Reader
	out  []byte
}

// Encoder returns a Coder that appends to dst.
func Encoder(dst []byte, form Form) Coder { return Coder{form: form, out: dst} }

// Decoder returns a Coder that reads b as a Reader does. All its errors wrap malformed.
func Decoder(b []byte, form Form, malformed error) Coder {
	return Coder{Decodes: true, form: form, in: Reader{b: b, malformed: malformed}}
}

// Encoded returns the encoder's dst, with all that was appended.
func (c *Coder) Encoded() []byte { return c.out }

// Rest returns the bytes that a decoder has not read yet.
func (c *Coder) Rest() []byte { return c.in.Rest() }

// Err returns a decoder's first error.
func (c *Coder) Err() error { return c.in.Err() }

// End is Err for a decoder that has read all its fields: bytes that are left over are an error.
func (c *Coder) End() error { return c.in.End() }

// Require makes a decoder fail unless ok. An encoder checks nothing. Pass only errors and single bytes
// as args, because a larger value is copied to the heap even if ok is true.
func (c *Coder) Require(ok bool, format string, args ...any) *Coder {
	if !ok && c.Decodes {
		c.in.Fail(format, args...)
	}
	return c
}

// Trailer reports whether the optional fields at the end of a message are present. An encoder
// returns isSet, and a decoder reports whether bytes are left.
func (c *Coder) Trailer(isSet bool) bool {
	if c.Decodes {
		return len(c.in.Rest()) > 0
	}
	return isSet
}

// U8 is one byte.
func (c *Coder) U8[T ~uint8](v *T) *Coder {
	if c.Decodes {
		*v = T(c.in.Byte())
	} else {
		c.out = append(c.out, byte(*v))
	}
	return c
}

// U32 is four bytes.
func (c *Coder) U32[T ~uint32 | ~int](v *T) *Coder {
	if c.Decodes {
		*v = T(c.in.Uint32())
	} else {
		c.out = binary.LittleEndian.AppendUint32(c.out, uint32(*v))
	}
	return c
}

// U64 is eight bytes.
func (c *Coder) U64(v *uint64) *Coder {
	if c.Decodes {
		*v = c.in.Uint64()
	} else {
		c.out = binary.LittleEndian.AppendUint64(c.out, *v)
	}
	return c
}

// U63 is eight bytes with a number that is not negative, such as a duration.
func (c *Coder) U63[T ~int64](v *T) *Coder {
	if c.Decodes {
		*v = T(c.in.Fit(c.in.Uint64(), 63))
	} else {
		c.out = binary.LittleEndian.AppendUint64(c.out, uint64(*v))
	}
	return c
}

// Uvarint is a uvarint in its shortest form.
func (c *Coder) Uvarint(v *uint64) *Coder {
	if c.Decodes {
		*v = c.in.Uvarint()
	} else {
		c.out = binary.AppendUvarint(c.out, *v)
	}
	return c
}

// Uvarint32 is a Uvarint of at most 32 bits.
func (c *Coder) Uvarint32(v *uint32) *Coder {
	if c.Decodes {
		*v = uint32(c.in.Fit(c.in.Uvarint(), 32))
	} else {
		c.out = binary.AppendUvarint(c.out, uint64(*v))
	}
	return c
}

// Varint is a signed number, as a zigzag Uvarint.
func (c *Coder) Varint(v *int64) *Coder {
	if c.Decodes {
		u := c.in.Uvarint()
		*v = int64(u>>1) ^ -int64(u&1)
	} else {
		c.out = binary.AppendVarint(c.out, *v)
	}
	return c
}

// Size is a number of at most 31 bits, so that it fits an int on every machine.
func (c *Coder) Size(v *int) *Coder {
	n := uint64(*v)
	if c.form == Compact {
		c.Uvarint(&n)
	} else {
		c.U64(&n)
	}
	if c.Decodes {
		*v = int(c.in.Fit(n, 31))
	}
	return c
}

// Bool is a byte that is 0 or 1.
func (c *Coder) Bool(v *bool) *Coder {
	switch {
	case c.Decodes:
		*v = c.in.Bool()
	case *v:
		c.out = append(c.out, 1)
	default:
		c.out = append(c.out, 0)
	}
	return c
}

// Flags is a byte with up to eight flags, from the lowest bit on. A decoder refuses all other bits.
func (c *Coder) Flags(flags ...*bool) *Coder {
	if c.Decodes {
		bits := c.in.Flags(1<<len(flags) - 1)
		for i, flag := range flags {
			*flag = bits>>i&1 != 0
		}
		return c
	}
	var bits byte
	for i, flag := range flags {
		if *flag {
			bits |= 1 << i
		}
	}
	c.out = append(c.out, bits)
	return c
}

// Array is the bytes of v, without a length.
func (c *Coder) Array(v []byte) *Coder {
	if c.Decodes {
		copy(v, c.in.Take(uint64(len(v))))
	} else {
		c.out = append(c.out, v...)
	}
	return c
}

// Bytes is a length and that many bytes. Decoded bytes alias the input, and are nil if there are none.
func (c *Coder) Bytes(v *[]byte) *Coder {
	if c.Decodes {
		*v = c.in.Take(c.readLength())
	} else {
		c.out = append(c.appendLength(len(*v)), *v...)
	}
	return c
}

// String is like Bytes, but a decoded string is a copy.
func (c *Coder) String(v *string) *Coder {
	if c.Decodes {
		*v = string(c.in.Take(c.readLength()))
	} else {
		c.out = append(c.appendLength(len(*v)), *v...)
	}
	return c
}

// Len is the length of a list, and returns it. Only an encoder uses n. Each element takes at least
// size bytes. A decoder refuses a length for which the input is too short, and then returns 0, so
// size bounds what an input can make the caller allocate.
func (c *Coder) Len(n, size int) int {
	if c.Decodes {
		return c.in.Count(c.readLength(), size)
	}
	c.out = c.appendLength(n)
	return n
}

// List is Len for a slice. It returns the slice, whose elements the caller lays out next. A decoder
// makes the slice first, unless it is empty.
func (c *Coder) List[T any](v *[]T, size int) []T {
	if n := c.Len(len(*v), size); c.Decodes && n > 0 {
		*v = make([]T, n)
	}
	return *v
}

func (c *Coder) readLength() uint64 {
	if c.form == Compact {
		return c.in.Uvarint()
	}
	return uint64(c.in.Uint32())
}

func (c *Coder) appendLength(n int) []byte {
	if c.form == Compact {
		return binary.AppendUvarint(c.out, uint64(n))
	}
	return binary.LittleEndian.AppendUint32(c.out, uint32(n))
}
