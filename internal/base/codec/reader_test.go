package codec

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"testing"
)

var errTest = errors.New("malformed")

// The decoder of chubby's binary formats returns an error for malformed data, such as a truncated
// number or extra bytes at the end.
func TestReaderRefusesMalformedInput(t *testing.T) {
	for name, c := range map[string]struct {
		input string
		read  func(r *Reader)
	}{
		"no byte":             {"", func(r *Reader) { r.Byte() }},
		"a short number":      {"1234567", func(r *Reader) { r.Uint64() }},
		"an unknown flag":     {"\x04", func(r *Reader) { r.Flags(3) }},
		"a third truth":       {"\x02", func(r *Reader) { r.Bool() }},
		"a padded uvarint":    {"\x81\x00", func(r *Reader) { r.Uvarint() }},
		"a cut uvarint":       {"\x81", func(r *Reader) { r.Uvarint() }},
		"65 bits":             {"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", func(r *Reader) { r.Uvarint() }},
		"a huge length":       {"ab", func(r *Reader) { r.Take(1 << 63) }},
		"a list beyond input": {"abc", func(r *Reader) { r.Count(2, 2) }},
		"a list that wraps":   {"abc", func(r *Reader) { r.Count(1<<63, 2) }},
		"too many bits":       {"", func(r *Reader) { r.Fit(4, 2) }},
		"bytes left over":     {"a", func(r *Reader) { _ = r.End() }},
	} {
		var r Reader
		r.Reset([]byte(c.input), errTest)
		if c.read(&r); !errors.Is(r.Err(), errTest) {
			t.Errorf("%s: %v", name, r.Err())
		}
	}
}

// Once decoding a binary message has failed, the decoder returns zero for further fields, and
// reports the original error when the caller finishes.
func TestReaderKeepsFirstError(t *testing.T) {
	var r Reader
	r.Reset([]byte("abc"), errTest)
	r.Fail("%w", io.EOF)
	if v := r.Byte(); v != 0 {
		t.Errorf("read %d after an error", v)
	}
	if err := r.End(); !errors.Is(err, io.EOF) || !errors.Is(err, errTest) {
		t.Errorf("the error is %v", err)
	}
}

// The binary decoder never panics on any input, and encoding a decoded value gives back the
// original bytes.
func FuzzReader(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 4, 5, 6}, []byte("a\x01123412345678\x81\x01\x02ab\x01cd"))
	f.Add([]byte{4, 0}, []byte("\x80\x00a"))
	f.Fuzz(func(t *testing.T, steps, input []byte) {
		var r Reader
		r.Reset(input, errTest)
		// Each step selects one method of the Reader. After an error, every value must be zero.
		for _, step := range steps {
			before, failed := r.Rest(), r.Err() != nil
			var again []byte
			switch step % 7 {
			case 0:
				again = []byte{r.Byte()}
			case 1:
				again = []byte{r.Flags(step)}
			case 2:
				again = binary.LittleEndian.AppendUint32(nil, r.Uint32())
			case 3:
				again = binary.LittleEndian.AppendUint64(nil, r.Uint64())
			case 4:
				again = binary.AppendUvarint(nil, r.Uvarint())
			case 5:
				b := r.Take(r.Uvarint())
				if cap(b) != len(b) {
					t.Fatal("an append to the result would overwrite the input")
				}
				again = append(binary.AppendUvarint(nil, uint64(len(b))), b...)
			case 6:
				n := r.Count(r.Uvarint(), 2)
				if 2*n > len(r.Rest()) {
					t.Fatalf("a list of %d in %d bytes", n, len(r.Rest()))
				}
				again = binary.AppendUvarint(nil, uint64(n))
			}
			switch err := r.Err(); {
			case err == nil && !failed:
				if read := before[:len(before)-len(r.Rest())]; !bytes.Equal(read, again) {
					t.Fatalf("step %d: %x became %x", step%7, read, again)
				}
			case !errors.Is(err, errTest) || len(bytes.Trim(again, "\x00")) > 0:
				t.Fatalf("step %d: %x after %v", step%7, again, err)
			}
		}
	})
}
