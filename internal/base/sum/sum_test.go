package sum

import (
	"encoding/binary"
	"hash"
	"testing"

	"github.com/OneOfOne/xxhash"
)

const text = "The quick brown fox jumps over the lazy dog, and over what it guards."

// The checksum function's output never changes between releases, so that existing Raft logs and
// backups stay readable.
func TestSumsMatchKnownValues(t *testing.T) {
	// Members also compare these checksums with each other.
	const seed = 0x0123456789abcdef
	for _, c := range []struct {
		n           int
		sum, seeded uint64
	}{
		{0, 0xef46db3751d8e999, 0x51e24c0e9077a48c},
		{1, 0x5b4d6af247a3cf7b, 0x3f006b646c072a7a},
		{3, 0x4108f90b5de14d15, 0xc961514f38072767},
		{4, 0xcdf13a49d263200f, 0x24041c55e87ee216},
		{8, 0xd07b38a78a153b0b, 0x0964ae735056ca0c},
		{31, 0x3f8d95ab32c127d9, 0x0baacc49ff527b72},
		{32, 0xe2bbc9136629a4ee, 0x96c827a889f934b3},
		{33, 0x6d92fe2ebab7db31, 0x7c8e0a85326b4391},
		{64, 0x1c6eab32a9323478, 0x8ef3522b839773b9},
		{69, 0x5a24b07ad3b78781, 0x56c3d92cafcb6e58},
	} {
		s := text[:c.n]
		if Of([]byte(s)) != c.sum || OfString(s) != c.sum {
			t.Errorf("%d bytes: %#x and %#x, want %#x", c.n, Of([]byte(s)), OfString(s), c.sum)
		}
		if Seeded([]byte(s), seed) != c.seeded || SeededString(s, seed) != c.seeded {
			t.Errorf("%d bytes with a seed: %#x and %#x, want %#x", c.n, Seeded([]byte(s), seed), SeededString(s, seed), c.seeded)
		}
	}
}

// The streaming checksum equals the checksum of the whole input, for any write sizes and memory
// alignment.
func TestStreamingSumEqualsSumOfWholeInput(t *testing.T) {
	long := []byte(text + text)
	d := New()
	for from := range 8 {
		b := long[from:]
		for first := range len(b) {
			for _, size := range []int{1, 7, 31, 32, 33, len(b)} {
				d.Reset()
				for rest, n := b, first; ; n = size {
					n = min(n, len(rest))
					if c, err := d.Write(rest[:n]); c != n || err != nil {
						t.Fatalf("Write of %d bytes: %d, %v", n, c, err)
					}
					rest = rest[n:]
					if got, want := d.Sum64(), Of(b[:len(b)-len(rest)]); got != want {
						t.Fatalf("from %d, %d bytes and then %d each: %#x after %d, want %#x", from, first, size, got, len(b)-len(rest), want)
					}
					if len(rest) == 0 {
						break
					}
				}
			}
		}
	}
	var h hash.Hash64 = d
	if got := binary.BigEndian.Uint64(h.Sum(nil)); got != h.Sum64() || h.Size() != 8 {
		t.Errorf("Sum gives %#x, Sum64 %#x", got, h.Sum64())
	}
}

// The checksum implementation for uncommon CPU architectures returns the same results as the
// implementation for amd64 and arm64.
func TestPortableSumMatchesNativeSum(t *testing.T) {
	// Calling sumPortable directly lets an ordinary machine test the code for other architectures.
	if xxhash.Backend == "GoSafe" {
		t.Skip("this library reads bytes, for which nothing is prepared")
	}
	for n := range len(text) + 1 {
		for _, seed := range []uint64{0, 1 << 63} {
			if got, want := sumPortable([]byte(text[:n]), seed), Seeded([]byte(text[:n]), seed); got != want {
				t.Errorf("%d bytes, seed %d: %#x, want %#x", n, seed, got, want)
			}
		}
	}
}
