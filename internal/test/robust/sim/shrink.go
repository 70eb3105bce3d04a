package sim

import (
	"context"
	"fmt"
	"time"
)

// fillAndDeleteKeys writes more than a log holds, and deletes it again. Members without disks then take
// a snapshot although their log has not grown, so a member that lags at that moment must install one.
// The background faults may fail any of these calls; the ledger checks that the other keys survive.
func (f *fleet) fillAndDeleteKeys() {
	for range 3 {
		processes := f.processes()
		if len(processes) == 0 {
			return
		}
		n := pick(f.rng, processes...).node
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		for i := range 64 {
			_, _ = n.Set(ctx, fmt.Sprint("/bulk/", i), make([]byte, logBytesMax/16))
		}
		_ = n.DeleteTree(ctx, "/bulk")
		cancel()
		f.sleep(upTo(f.rng, 5*time.Second))
	}
}
