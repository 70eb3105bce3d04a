package bench

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/workload"
)

// BenchmarkSwitchover measures how long Switchover takes to move the leadership while callers keep
// sending HTTP requests to all three replicas.
func BenchmarkSwitchover(b *testing.B) {
	for _, disks := range []bool{true, false} {
		for _, callers := range []int{0, 8} {
			b.Run(fmt.Sprintf("disks=%v/callers=%d", disks, callers), func(b *testing.B) {
				nodes := workload.OpenCell(b, 3, func(o *chubby.Options) {
					if !disks {
						o.Dir, o.Join, o.Expect = "", slices.Collect(maps.Values(o.Peers)), len(o.Peers)
						o.Peers = nil
					}
				})
				workload.Switchover(b, nodes, callers)
			})
		}
	}
}
