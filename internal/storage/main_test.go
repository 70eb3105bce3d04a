package storage

import (
	"flag"
	"runtime"
	"strconv"
	"testing"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// TestMain allows at least six tests to run in parallel by default, even on a small machine,
// because many tests spend their time waiting.
func TestMain(m *testing.M) {
	// The tests wait for the disk or for timeouts of the bolt database. The flag -parallel still
	// overrides this default.
	if err := flag.Set("test.parallel", strconv.Itoa(max(runtime.GOMAXPROCS(0), 6))); err != nil {
		panic(err)
	}
	slow.CollectGarbageLessOften()
	m.Run()
}
