package sim

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"
)

// register is a witness's register behind a bad network. Responses are slow, requests and responses
// get lost or hang, some writes happen long after their caller has given up, and now and then the
// register is down.
type register struct {
	logf        func(format string, args ...any) // logs each write
	latencyMax  time.Duration                    // the longest time that a call takes
	failPercent int                              // the percentage of calls that fail
	mu          struct {
		sync.Mutex
		rng    *rand.Rand
		value  []byte
		writes int
	}
}

// callOutcome is what happens to one call of the register.
type callOutcome int

const (
	answered     callOutcome = iota
	requestLost              // the request is lost
	answerLost               // the call is executed, and its response is lost
	executedLate             // the call fails, and is executed later
	hangs
	requestLate // the request arrives up to latenessMax late, even if its caller has given up
	answerLate  // the call is executed, and its response arrives up to latenessMax late
	callOutcomeCount
)

// latenessMax is how long after the end of an outage TCP may deliver a packet.
const latenessMax = 15 * time.Second

const (
	outageEvery  = 25 * time.Second
	outageLength = 5 * time.Second
)

var (
	errLine    = errors.New("the line to the register broke")
	errChanged = errors.New("somebody else has written")
)

func newRegister(seed uint64) *register {
	rng := rand.New(rand.NewPCG(seed, 50))
	r := &register{
		latencyMax:  []time.Duration{5, 50, 500}[rng.IntN(3)] * time.Millisecond,
		failPercent: []int{0, 10, 30}[rng.IntN(3)],
	}
	r.mu.rng = rng
	return r
}

// clearFaults makes the register fast and reliable, for checks that must be strict.
func (r *register) clearFaults() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latencyMax, r.failPercent = 5*time.Millisecond, 0
}

// setFaults makes calls take up to slow, and makes bad percent of them fail.
func (r *register) setFaults(slow time.Duration, bad int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latencyMax, r.failPercent = slow, bad
}

// replaceValue changes the register's value without the nodes' knowledge, as an operator can.
func (r *register) replaceValue(value []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.value = value
	r.mu.writes++
}

func (r *register) drawOutcome() (wait time.Duration, f callOutcome) {
	r.mu.Lock()
	defer r.mu.Unlock()
	wait = upTo(r.mu.rng, r.latencyMax)
	switch {
	case r.failPercent == 0:
	case time.Duration(time.Now().UnixNano())%outageEvery < outageLength:
		f = requestLost
	case r.mu.rng.IntN(100) < r.failPercent:
		f = requestLost + callOutcome(r.mu.rng.IntN(int(callOutcomeCount-requestLost)))
	}
	return wait, f
}

// drawLateness returns how late a packet is. Half of the packets arrive within the shortest timeout.
func (r *register) drawLateness() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return upTo(r.mu.rng, pick(r.mu.rng, time.Second, latenessMax))
}

// awaitPacket waits for a packet that needs d, or until the caller gives up.
func awaitPacket(ctx context.Context, d time.Duration) error {
	if d > 0 {
		pause(ctx, d)
		return ctx.Err()
	}
	return nil
}

// awaitWrite is awaitPacket for the request of a Swap. If the caller gives up, the write still arrives,
// because a closed socket keeps sending its data.
func (r *register) awaitWrite(ctx context.Context, d time.Duration, version string, value []byte) error {
	arrival := time.Now().Add(d)
	err := awaitPacket(ctx, d)
	if err != nil {
		time.AfterFunc(time.Until(arrival), func() { r.compareAndSwap(version, value) })
	}
	return err
}

func (r *register) Load(ctx context.Context) ([]byte, string, error) {
	wait, f := r.drawOutcome()
	time.Sleep(wait / 2)
	if f == requestLate {
		if err := awaitPacket(ctx, r.drawLateness()); err != nil {
			return nil, "", err
		}
	}
	r.mu.Lock()
	value, version := r.mu.value, strconv.Itoa(r.mu.writes)
	r.mu.Unlock()
	time.Sleep(wait / 2)
	switch f {
	case answered, requestLate:
		return value, version, nil
	case answerLate:
		return value, version, awaitPacket(ctx, r.drawLateness())
	case hangs:
		<-ctx.Done()
		return nil, "", ctx.Err()
	}
	return nil, "", errLine
}

func (r *register) Swap(ctx context.Context, version string, value []byte) error {
	wait, f := r.drawOutcome()
	time.Sleep(wait / 2)
	switch f {
	case requestLost:
		return errLine
	case answerLost:
		r.compareAndSwap(version, value)
		return errLine
	case executedLate:
		time.AfterFunc(10*wait, func() { r.compareAndSwap(version, value) })
		return errLine
	case hangs:
		<-ctx.Done()
		time.AfterFunc(wait, func() { r.compareAndSwap(version, value) })
		return ctx.Err()
	case requestLate:
		if err := r.awaitWrite(ctx, r.drawLateness(), version, value); err != nil {
			return err
		}
	}
	done := r.compareAndSwap(version, value)
	time.Sleep(wait / 2)
	if f == answerLate {
		if err := awaitPacket(ctx, r.drawLateness()); err != nil {
			return err
		}
	}
	if !done {
		return errChanged
	}
	return nil
}

func (r *register) compareAndSwap(version string, value []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if version != strconv.Itoa(r.mu.writes) {
		return false
	}
	r.mu.value = value
	r.mu.writes++
	go r.logf("register: %s", value) // in a goroutine, because the logger may be waiting for r.mu
	return true
}

// holders returns the nodes that the register names as having every acknowledged write.
func (r *register) holders() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var n struct{ Holders []string }
	_ = json.Unmarshal(r.mu.value, &n) // before the first write there is nothing
	return n.Holders
}

// awaitDiskUnneeded waits until the disk of node i, which is down, is not needed any more, because
// the other node takes writes alone. The register's value does not prove that, because it may be
// left from a witness that the cell has removed.
func (r *run) awaitDiskUnneeded(i int) {
	alone := func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, err := r.cell.Node(1-i).Set(ctx, "/alone", nil)
		return err == nil
	}
	for r.register != nil && !waitUntil(20*time.Second, alone) {
		r.count("disk needed")
		r.register.clearFaults() // A register with many faults may never pass its check, and get its vote.
		r.cell.Restart(i)
		time.Sleep(10 * time.Second)
		r.cell.Crash(i)
	}
}

// awaitPairRedundant waits until the pair tolerates the failure of either node.
func (r *run) awaitPairRedundant() {
	if r.register == nil {
		return
	}
	r.register.clearFaults()
	time.Sleep(10 * time.Second) // a hanging call can keep its node from retrying for this long
	// The register alone is no proof, because its value may be from a witness that was removed
	// while the cell had three nodes.
	votes := func(i int) bool { return r.cell.Node(i).Status().Witness.Votes }
	if list := r.register.holders; !waitUntil(time.Minute, func() bool { return votes(0) && votes(1) && len(list()) == 2 }) {
		r.fail("all faults are over, and the witness has no vote, or only %v has everything", list())
	}
}

// freezeLeaderOfPair freezes the Raft leader of two nodes. Its peer must take over with the witness's
// vote, and accept writes.
func (r *run) freezeLeaderOfPair(f Fault) bool {
	time.Sleep(f.For)
	lead := r.leader()
	if r.register == nil || lead < 0 || lead >= r.plan.Nodes || len(r.register.holders()) != 2 {
		return false
	}
	r.cell.Stall(lead)
	defer r.cell.Resume(lead)
	ctx, cancel := context.WithTimeout(context.Background(), 2*r.plan.settle())
	defer cancel()
	if _, err := r.cell.Node(1-lead).Set(ctx, "/alone", nil); err != nil {
		r.fail("the Raft leader n%d is frozen, and its peer has not taken over; the witness names %v: %v",
			lead, r.register.holders(), err)
	}
	return true
}
