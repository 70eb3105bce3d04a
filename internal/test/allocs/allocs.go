// Package allocs measures how much memory a piece of code allocates. Fuzz tests use it to check
// that a few bytes of untrusted input cannot make a decoder allocate many.
package allocs

import "runtime/metrics"

// Limit is the number of bytes that the decoding of one input may allocate.
const Limit = 8 << 20

// Watch starts to count allocated bytes. The returned function fails the test if the process has
// allocated more than Limit since the start. Watch counts the whole process, so it suits fuzz
// tests, where nothing else runs. The runtime counts small objects a little late.
//
//	defer allocs.Watch(t)()
func Watch(tb interface {
	Helper()
	Errorf(format string, args ...any)
}) (done func()) {
	before := allocatedBytes()
	return func() {
		tb.Helper()
		if n := allocatedBytes() - before; n > Limit {
			tb.Errorf("%d bytes were allocated for one input, at most %d are allowed", n, Limit)
		}
	}
}

func allocatedBytes() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}
