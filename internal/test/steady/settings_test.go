package steady

import (
	"encoding/json"
	"flag"
	"hash/crc32"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

var overrides = flag.String("set", "", `replace fields of each setting, as in {"Rate":1000}`)

// A setting says where and how a row runs. Its fields are exported for the flag -set.
type setting struct {
	Topology       string // "disks" or "diskless" with three voters, or "witness" with two
	Place          string // of the client under load: "leader" (Raft's), "follower", "nonvoter" or "remote"
	Rate           int    // calls a second
	Lease          time.Duration
	RoundTrip      time.Duration
	Abandon        string // if "cancel" or "deadline", most calls' contexts end within a few round trips
	Cache          bool
	ReleaseOnCrash bool
	Failover       string // if "handover", "kill" or "partition", the Raft leader changes halfway through
}

const (
	shortLease, defaultLease = time.Second, 12 * time.Second
	near, far                = 500 * time.Microsecond, 40 * time.Millisecond // round trips
)

// defaultSetting has a short lease, because the cost of a play grows with the lease.
func defaultSetting() setting {
	return setting{Topology: "disks", Place: "remote", Rate: 20, Lease: shortLease, RoundTrip: near}
}

// drawSetting returns a random setting. It depends on the row's name and not on its position, so that
// a new row leaves the settings of the other rows as they are.
func drawSetting(r row, seed uint64) setting {
	random := rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(r.name)))))
	s := setting{
		Topology:       pick(random, "disks", "diskless", "witness"),
		Place:          pick(random, "leader", "follower", "nonvoter", "remote", "remote", "remote"),
		Rate:           pick(random, 3, 20, 20, 150),
		Lease:          pick(random, shortLease, defaultLease),
		RoundTrip:      pick(random, near, far),
		Abandon:        pick(random, "", "", "", "cancel", "deadline"),
		Cache:          pick(random, false, false, true),
		ReleaseOnCrash: pick(random, false, true),
		Failover:       pick(random, "", "", "", "", "kill", "partition"),
	}
	if s.Lease == shortLease && s.Rate == 150 { // A short play can afford more calls.
		s.Rate = pick(random, 150, 1000)
	}
	if s.Lease == shortLease && s.RoundTrip == far { // Even a handover can outlast this lease.
		s.Failover = ""
	}
	return s
}

func pick[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

// fitTo applies the flag -set, and then keeps the setting within what chubby promises and what the row
// can afford.
func (s setting) fitTo(t *testing.T, r row) setting {
	if *overrides != "" {
		decoder := json.NewDecoder(strings.NewReader(*overrides))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&s); err != nil {
			t.Fatalf("-set: %v", err)
		}
	}
	// A session does not survive its node, and a short lease need not survive an election.
	if s.Failover != "" && (s.Place == "leader" || s.Lease == shortLease) {
		s.Failover = "handover"
	}
	if s.Cache { // A cache does not allow a shorter lease.
		s.Lease = max(s.Lease, 1500*time.Millisecond)
	}
	if r.maxRate > 0 {
		s.Rate = min(s.Rate, r.maxRate)
	}
	return s
}

// fewRoundTrips is enough time for a few calls in a healthy cell.
func (s setting) fewRoundTrips() time.Duration { return 100*time.Millisecond + 10*s.RoundTrip }
