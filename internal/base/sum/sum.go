// Package sum computes xxhash64, with or without a seed. This is the checksum of the log, the
// store, snapshots and backups, and the hash of the state that members compare.
//
// github.com/OneOfOne/xxhash does the work. This package avoids two of its problems, so that sums
// are the same on every machine:
//   - On most machines the library reads words straight from memory. That gives other sums on
//     big-endian machines, and may fail on machines that need aligned addresses. On these machines
//     it gets prepared blocks.
//   - Without package unsafe (build tag safe, and some machines), its digest is wrong if the last
//     write exactly fills its buffer. So [Digest] keeps incomplete blocks itself, and the library's
//     buffer stays empty.
package sum

import (
	"encoding/binary"
	"runtime"

	"github.com/OneOfOne/xxhash"
)

// canReadDirectly is true if the xxhash library reads any byte slice correctly on this machine.
const canReadDirectly = xxhash.Backend == "GoSafe" ||
	runtime.GOARCH == "amd64" || runtime.GOARCH == "arm64" || runtime.GOARCH == "386" || runtime.GOARCH == "wasm"

// Of returns the sum of b.
func Of(b []byte) uint64 { return Seeded(b, 0) }

// OfString returns the sum of s.
func OfString(s string) uint64 { return SeededString(s, 0) }

// Seeded returns the sum of b under a seed, often the sum of what came before.
func Seeded(b []byte, seed uint64) uint64 {
	if canReadDirectly {
		return xxhash.Checksum64S(b, seed)
	}
	return sumPortable(b, seed)
}

// SeededString returns the sum of s under a seed.
func SeededString(s string, seed uint64) uint64 {
	if canReadDirectly {
		return xxhash.ChecksumString64S(s, seed)
	}
	return sumPortable([]byte(s), seed)
}

// sumPortable computes Seeded on machines where the xxhash library cannot read memory directly.
func sumPortable(b []byte, seed uint64) uint64 {
	d := xxhash.NewS64(seed)
	writePortable(d, b)
	return d.Sum64()
}

const blockSize = 32

// writePortable writes b to d block by block. It reorders the bytes of each word, so that the
// library reads little-endian values on any machine. The library copies a single block into its
// aligned buffer before it reads words.
func writePortable(d *xxhash.XXHash64, b []byte) {
	for len(b) > 0 {
		var block [blockSize]byte
		n := copy(block[:], b)
		i := 0
		for ; i <= n-8; i += 8 {
			binary.NativeEndian.PutUint64(block[i:], binary.LittleEndian.Uint64(b[i:]))
		}
		if i <= n-4 { // the library reads one 32-bit word, and then single bytes
			binary.NativeEndian.PutUint32(block[i:], binary.LittleEndian.Uint32(b[i:]))
		}
		_, _ = d.Write(block[:n]) // Write never fails
		b = b[n:]
	}
}

// Digest is the sum of what is written to it in pieces of any size. It is a hash.Hash64. Make one
// with [New].
type Digest struct {
	blocks xxhash.XXHash64 // digest of all whole blocks
	rest   [blockSize]byte // bytes written after the last whole block
	n      int             // bytes in rest; fewer than a block
}

// New returns a digest without a seed.
func New() *Digest { return &Digest{blocks: *xxhash.New64()} }

// Write never fails.
func (d *Digest) Write(p []byte) (int, error) {
	written := len(p)
	if d.n > 0 {
		c := copy(d.rest[d.n:], p)
		d.n += c
		if d.n < blockSize {
			return written, nil
		}
		p, d.n = p[c:], 0
		writeToDigest(&d.blocks, d.rest[:])
	}
	whole := len(p) - len(p)%blockSize
	writeToDigest(&d.blocks, p[:whole])
	d.n = copy(d.rest[:], p[whole:])
	return written, nil
}

func writeToDigest(d *xxhash.XXHash64, b []byte) {
	if canReadDirectly {
		_, _ = d.Write(b) // Write never fails
	} else {
		writePortable(d, b)
	}
}

// Sum64 returns the sum of all that was written. More may follow.
func (d *Digest) Sum64() uint64 {
	all := d.blocks // a copy, so that d.blocks keeps only whole blocks
	writeToDigest(&all, d.rest[:d.n])
	return all.Sum64()
}

// Sum appends the sum to b, high byte first.
func (d *Digest) Sum(b []byte) []byte { return binary.BigEndian.AppendUint64(b, d.Sum64()) }

// Reset forgets what was written.
func (d *Digest) Reset() {
	d.blocks.Reset()
	d.n = 0
}

// Size returns the number of bytes that Sum appends.
func (d *Digest) Size() int { return 8 }

// BlockSize returns the size of the pieces that are written fastest.
func (d *Digest) BlockSize() int { return blockSize }
