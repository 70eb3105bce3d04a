package sim

import (
	"strings"
	"testing"
	"testing/synctest"
)

// A nonvoter joins through a DNS name that lists the nonvoter itself and one distant member, which responds later.
func TestNonvoterJoinsPastItsOwnAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 10, deployment)
		f.addMirror(10)
		f.dropJoin(10, 1)
		f.config.secret, f.config.noHairpin, f.config.nameTTL = false, false, 0
		f.stopMirrorLoad()
		defer func() {
			if f.shutDown(); t.Failed() {
				t.Log(strings.Join(f.mu.timeline, "\n"))
			}
		}()
		f.startAll(f.createReplicas(1, f.version))
		f.awaitReady(f.replicas()...)
		r := f.addReplica(&replica{version: f.version})
		r.spare.Store(true)
		f.net.Distance(r.host, roundTripMax/2)
		f.startAll([]*replica{r})
		f.awaitReady(r)
	})
}
