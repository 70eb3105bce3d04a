package risk

import (
	"fmt"
	"maps"
	"slices"
)

// dialFailuresToReport is how many checks in a row must fail for the same voter. One lost packet
// fails a check, and so does a voter that has just stopped.
const dialFailuresToReport = 10

// DialHistory has the running voters to which the last check could not connect, by node ID.
type DialHistory map[string]dialFailures

type dialFailures struct {
	inARow int
	last   error
}

// Next returns the history after a check in which exactly these dials have failed.
func (h DialHistory) Next(failed map[string]error) DialHistory {
	next := make(DialHistory, len(failed))
	for id, err := range failed {
		next[id] = dialFailures{h[id].inARow + 1, err}
	}
	return next
}

// CheckNetwork reports the first voter to which new connections keep failing.
func (h DialHistory) CheckNetwork() Risk {
	for _, id := range slices.Sorted(maps.Keys(h)) {
		if f := h[id]; f.inARow >= dialFailuresToReport {
			return Risk{
				Cause: fmt.Sprintf("%s is running, but new connections to it fail, so the next failover can fail: %v", id, f.last),
				Fix: "before you stop any member, check the firewalls, DNS, certificates, " +
					"and free ports and file descriptors of both members",
			}
		}
	}
	return Risk{}
}
