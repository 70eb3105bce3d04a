package celltest

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// inPairWithBacklog runs f while a restarted follower receives a backlog of several seconds over a
// link that carries about 180 writes a second. write makes one such write, and returns how long it took.
func inPairWithBacklog(t *testing.T, f func(t *testing.T, p testPair, write func() time.Duration)) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	var network *memnet.Net
	inPair(t, func(t *testing.T, p testPair) {
		write := func() time.Duration {
			began := time.Now()
			mustSet(t, p.Node(p.lead), "/a", strings.Repeat("x", 500))
			return time.Since(began)
		}
		p.Stop(p.other)
		for range 800 {
			write()
		}
		network.Drip(1<<10, 10*time.Millisecond)
		p.Restart(p.other)
		f(t, p, write)
	}, withoutLog, func(o *chubby.Options) { network = o.Network.(*memnet.Host).Net() })
}

// In a pair with a witness, writes do not wait for a follower that is far behind and gains on them.
func TestWitnessCatchUpDelaysNoWriteWhileFollowerGains(t *testing.T) {
	inPairWithBacklog(t, func(t *testing.T, p testPair, write func() time.Duration) {
		for began := time.Now(); time.Since(began) < 3*time.Second; time.Sleep(100 * time.Millisecond) {
			if took := write(); took > 100*time.Millisecond {
				t.Errorf("a write took %v", took)
			}
		}
		awaitTolerance(t, p.Node(p.lead), time.Minute)
	})
}

// In a pair with a witness, writes slow down until a follower that cannot gain on them can take over.
func TestWitnessCatchUpSlowsWritesThatOutrunFollower(t *testing.T) {
	inPairWithBacklog(t, func(t *testing.T, p testPair, write func() time.Duration) {
		for began := time.Now(); p.Node(p.lead).Status().Tolerated == 0; time.Sleep(4 * time.Millisecond) {
			if took := write(); took > 2500*time.Millisecond || time.Since(began) > time.Minute {
				t.Fatalf("after %v the follower is still behind, and a write took %v", time.Since(began), took)
			}
		}
		mustSet(t, p.Node(p.lead), "/a", "last")
		p.Crash(p.lead)
		wantGet(t, p.Node(p.other), "/a", "last")
	})
}

// In a pair with a witness, writes stop waiting for a follower that crashes while it catches up.
func TestWitnessCatchUpEndsWhenFollowerCrashes(t *testing.T) {
	inPairWithBacklog(t, func(t *testing.T, p testPair, write func() time.Duration) {
		for began := time.Now(); write() < 500*time.Millisecond; time.Sleep(4 * time.Millisecond) {
			if time.Since(began) > time.Minute {
				t.Fatal("no write has waited for the follower")
			}
		}
		p.Crash(p.other)
		var took time.Duration
		for range 10 {
			took += write()
		}
		if took > 3*time.Second {
			t.Errorf("ten writes took %v", took)
		}
	})
}
