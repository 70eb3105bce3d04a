package slow

import (
	"flag"
	"runtime/debug"
)

// CollectGarbageLessOften lets the heap grow further between collections, up to 512 MiB. Call it in
// the TestMain of a package whose tests allocate much and keep little: it saves about a sixth of
// their CPU time. Benchmarks and slow tests keep the defaults, because they may need more memory.
func CollectGarbageLessOften() {
	flag.Parse()
	if Enabled() || flag.Lookup("test.bench").Value.String() != "" {
		return
	}
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(512 << 20)
}
