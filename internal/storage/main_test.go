package storage

import (
	"flag"
	"runtime"
	"strconv"
	"testing"
)

// TestMain lets more tests run in parallel than a small machine has cores, because many of them
// wait for the disk or for bolt's timeouts. The flag -parallel still overrides that.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", strconv.Itoa(max(runtime.GOMAXPROCS(0), 6))); err != nil {
		panic(err)
	}
	m.Run()
}
