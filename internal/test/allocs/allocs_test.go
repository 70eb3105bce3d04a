package allocs

import "testing"

type recorder struct{ failed bool }

func (*recorder) Helper()                 {}
func (r *recorder) Errorf(string, ...any) { r.failed = true }

var sink []byte

func TestWatch(t *testing.T) {
	for _, c := range []struct {
		n    int
		fail bool
	}{{Limit / 2, false}, {Limit + 1<<20, true}} {
		var r recorder
		done := Watch(&r)
		sink = make([]byte, c.n)
		done()
		if r.failed != c.fail {
			t.Errorf("%d bytes: failed %v", c.n, r.failed)
		}
	}
}
