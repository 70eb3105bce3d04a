package failovers

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

var (
	firstSeed = flag.Int("seed", 0, "the first seed of TestOneFaultNeverStopsCell")
	seedCount = flag.Int("seeds", 80, "how many seeds TestOneFaultNeverStopsCell plays; 80 have each fault once in each place")
	attempts  = flag.Int("attempts", 4, "how many plays of a seed must disturb the cell before the seed fails")
	allFlush  = flag.Duration("flush", 0, "if not 0, the flush time of all disks in TestOneFaultNeverStopsCell")
)

const (
	defaultLease = 12 * time.Second
	outageMin    = 20 * time.Second // a pair whose writes pause for longer waits for the node with the fault
	longRunSeeds = 800              // with fewer seeds, bad luck could disturb 1% of the first attempts
)

// fault is what happens to one node.
type fault string

const (
	faultKill     fault = "kill"     // the process dies
	faultSilence  fault = "silence"  // the machine dies
	faultClose    fault = "close"    // the program calls Close
	faultTransfer fault = "transfer" // the node asks for a transfer of the leadership
	faultPause    fault = "pause"    // the process is stopped for a while
	faultCut      fault = "cut"      // the machine reaches nothing for a while
	faultSlowDisk fault = "slowdisk" // a flush takes seconds from now on
	faultHang     fault = "hang"     // the disk hangs, so the node stops after 10 s
)

var faults = []fault{faultKill, faultSilence, faultClose, faultTransfer, faultPause, faultCut, faultSlowDisk, faultHang}

// scenario is a cell and its one fault.
type scenario struct {
	voters   int             // 2 means a pair with a witness
	flushes  []time.Duration // the Raft leader's flush time is the first
	fault    fault
	onLeader bool
	follower int           // which follower has the fault, or takes over in a transfer
	after    time.Duration // from the first write until the fault
	lasts    time.Duration // how long a pause or a cut lasts, or a flush on the slow disk
}

// newScenario takes the topology, the fault and its place in turn, and the rest at random.
func newScenario(seed int) scenario {
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	between := func(least, most time.Duration) time.Duration {
		return (least + time.Duration(r.Int64N(int64(most-least)))).Round(time.Millisecond)
	}
	voters := []int{3, 5, 2, 4, 7}
	turn := seed / len(voters)
	s := scenario{voters: voters[seed%len(voters)], fault: faults[turn%len(faults)], onLeader: turn/len(faults)%2 == 0}
	s.follower, s.after = r.IntN(s.voters-1), between(time.Second, 5*time.Second)
	switch {
	case s.fault == faultSlowDisk:
		s.lasts = between(600*time.Millisecond, 4*time.Second)
	case r.IntN(2) == 0: // The node returns while the others replace it.
		s.lasts = between(100*time.Millisecond, 3*time.Second)
	default:
		s.lasts = between(3*time.Second, 15*time.Second)
	}
	for equal := r.IntN(2) == 0; len(s.flushes) < s.voters; {
		flush := between(5*time.Millisecond, 300*time.Millisecond)
		if *allFlush > 0 {
			flush = *allFlush
		} else if equal && len(s.flushes) > 0 {
			flush = s.flushes[0]
		}
		s.flushes = append(s.flushes, flush)
	}
	return s
}

func (s scenario) name() string {
	place := "follower"
	if s.onLeader {
		place = "leader"
	}
	return fmt.Sprintf("%d/%s/%s", s.voters, s.fault, place)
}

// pauseLimit returns how long writes may pause. That is a lease, except for a hanging Raft leader among
// slow followers: they can need over 0.5 s for two entries, so the leader stays until it stops after 10 s.
func (s scenario) pauseLimit() time.Duration {
	if s.fault == faultHang && s.onLeader && slices.Max(s.flushes[1:]) > 200*time.Millisecond {
		return 10*time.Second + defaultLease
	}
	return defaultLease
}

// After any one fault, writes succeed again within a lease, no acknowledged write is lost, and holders
// on healthy nodes keep their locks.
//
// disks.md has the two exceptions. One is in pauseLimit. The other is split votes: on slow disks, a few
// of them in a row outlast a lease. They depend on Raft's random timers, which a seed does not fix. So a
// seed fails only if all its attempts are disturbed. A lost write, or a pair that is down, fails it at once.
// The further attempts would hide frequent split votes, so a long run also limits the disturbed first attempts.
func TestOneFaultNeverStopsCell(t *testing.T) {
	skipUnlessSlow(t)
	var played, disturbed atomic.Int64
	t.Cleanup(func() {
		fmt.Printf("%d of %d first attempts were disturbed\n", disturbed.Load(), played.Load())
		if played.Load() >= longRunSeeds && disturbed.Load()*100 > played.Load() {
			t.Error("more than 1% of the first attempts were disturbed")
		}
	})
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		s := newScenario(seed)
		t.Run(fmt.Sprint(s.name(), "/", seed), func(t *testing.T) {
			t.Parallel()
			played.Add(1)
			for attempt := range *attempts {
				var harm []string
				synctest.Test(t, func(t *testing.T) { harm = s.play(t) })
				if len(harm) == 0 {
					return
				}
				if attempt == 0 {
					disturbed.Add(1)
				}
				t.Log(strings.Join(harm, ", and "))
			}
			t.Errorf("every attempt was disturbed: %+v", s)
		})
	}
}

// play returns how the fault has disturbed the healthy nodes.
func (s scenario) play(t *testing.T) (harm []string) {
	witness, opts := new(store), []func(*chubby.Options){}
	if s.voters == 2 {
		opts = append(opts, witness.option)
	}
	c := newFlushingCell(t, s.voters, opts...)
	held := make([]context.Context, s.voters)
	for i := range held {
		lock, err := c.Node(i).Lock(c.within(time.Minute), fmt.Sprint("/lock", i))
		if err != nil {
			t.Fatal(err)
		}
		held[i] = lock.Context()
	}
	leader := c.awaitTolerance()
	for k, flush := range s.flushes {
		c.setFlush((leader+k)%s.voters, flush)
	}
	writes := startWriters(c.testCell)
	time.Sleep(s.after)

	leader = c.awaitTolerance()
	victim, follower := leader, (leader+1+s.follower)%s.voters
	if !s.onLeader {
		victim = follower
	}
	began, term := time.Now(), c.term(leader)
	var injecting sync.WaitGroup
	injecting.Go(func() { s.inject(c, witness, victim, follower) })
	time.Sleep(s.lasts + 2*defaultLease) // The node's return and the end of its session can disturb too.
	writes.stop()

	var healthy []int
	for i := range s.voters {
		if i == victim && s.fault != faultTransfer {
			continue
		}
		healthy = append(healthy, i)
		pause := writes.longestPause(i, began)
		if pause > outageMin && s.voters == 2 && *allFlush == 0 {
			t.Errorf("the pair was down for %v: %+v", pause, s)
		}
		if pause > s.pauseLimit() {
			harm = append(harm, fmt.Sprintf("no write on n%d succeeded for %v", i, pause.Round(time.Millisecond)))
		}
		if held[i].Err() != nil {
			harm = append(harm, fmt.Sprintf("the holder on n%d stopped", i))
		}
	}
	c.setFlushes(0)
	injecting.Wait()
	if len(harm) > 0 {
		harm = append(harm, fmt.Sprint(c.term(healthy[0])-term, " terms began"))
		c.Heal() // The cell may be down until the node returns.
		c.Restart(victim)
	}
	writes.wantKept(c.testCell, healthy[0])
	return harm
}

// inject causes the fault on the victim, and ends a fault that lasts only for a while.
func (s scenario) inject(c *flushingCell, witness *store, victim, follower int) {
	cutFromStore := func(cut bool) {
		if s.voters == 2 {
			witness.cut[victim].Store(cut)
		}
	}
	switch s.fault {
	case faultKill:
		c.Kill(victim)
	case faultSilence:
		c.Partition([]int{victim})
		c.Crash(victim)
	case faultClose:
		c.Stop(victim)
	case faultTransfer: // On slow disks the call may fail, whether or not an election follows.
		term, ctx := c.term(victim), c.within(defaultLease)
		for ; ctx.Err() == nil && c.term(victim) == term; time.Sleep(2 * time.Second) {
			_ = c.Node(victim).TransferLeadership(ctx, c.Node(follower).Status().ID)
		}
	case faultPause:
		cutFromStore(true)
		c.Stall(victim)
		time.Sleep(s.lasts)
		c.Resume(victim)
		cutFromStore(false)
	case faultCut:
		cutFromStore(true)
		c.Partition([]int{victim})
		time.Sleep(s.lasts)
		c.Heal()
		cutFromStore(false)
	case faultSlowDisk:
		c.setFlush(victim, s.lasts)
	case faultHang:
		c.SlowDisk(victim, 20*time.Second) // A bubble cannot end while a write hangs.
	}
}

// writers write new keys on all nodes, one at a time on each.
type writers struct {
	stop      func()
	stoppedAt time.Time
	acked     [][]ackedWrite // for each node; read it only after stop
}

type ackedWrite struct {
	path string
	at   time.Time
}

func startWriters(c *testCell) *writers {
	w := &writers{acked: make([][]ackedWrite, c.voters)}
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	w.stop = func() {
		w.stoppedAt = time.Now()
		cancel()
		running.Wait()
	}
	c.t.Cleanup(w.stop)
	for i := range c.voters {
		node := c.Node(i)
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				path := fmt.Sprintf("/keys/%d-%d", i, n)
				if _, err := node.Set(ctx, path, nil); err == nil {
					w.acked[i] = append(w.acked[i], ackedWrite{path, time.Now()})
				}
				time.Sleep(rand.N(400 * time.Millisecond))
			}
		})
	}
	return w
}

// longestPause returns the longest time after since in which no write on node i succeeded.
func (w *writers) longestPause(i int, since time.Time) (longest time.Duration) {
	for _, a := range w.acked[i] {
		if a.at.After(since) {
			longest, since = max(longest, a.at.Sub(since)), a.at
		}
	}
	return max(longest, w.stoppedAt.Sub(since))
}

// wantKept fails the test if the cell lacks a key whose write was acknowledged.
func (w *writers) wantKept(c *testCell, reader int) {
	t := c.t
	t.Helper()
	entries, err := c.Node(reader).List(c.within(time.Minute), "/keys")
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range slices.Concat(w.acked...) {
		if !slices.ContainsFunc(entries, func(e chubby.Entry) bool { return e.Path == a.path }) {
			t.Fatalf("the acknowledged write of %s is lost", a.path)
		}
	}
}
