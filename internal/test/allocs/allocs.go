// Package allocs measures how much memory a piece of code allocates. Fuzz tests use it to check that a few bytes of untrusted input
// cannot make a decoder allocate many.
package allocs

import "runtime/metrics"

// Limit is what the decoding of one input may allocate, in bytes.
const Limit = 8 << 20

// Watch begins to count. What it returns fails the test if the process has allocated more than Limit since. It is for fuzz
// tests, where nothing else runs; small objects are counted a little late.
//
//	defer allocs.Watch(t)()
func Watch(tb interface {
	Helper()
	Errorf(format string, args ...any)
}) (done func()) {
	before := allocated()
	return func() {
		tb.Helper()
		if n := allocated() - before; n > Limit {
			tb.Errorf("%d bytes were allocated for one input, at most %d are allowed", n, Limit)
		}
	}
}

func allocated() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}
