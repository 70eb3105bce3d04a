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

// register is a witness's, behind a bad line: answers are slow, are lost before or after the write, or never come, some writes are done long
// after their caller has given them up, and now and then it is away.
type register struct {
	told func(format string, args ...any) // of each write
	slow time.Duration                    // at most
	bad  int                              // of a hundred calls
	mu   struct {
		sync.Mutex
		rng    *rand.Rand
		value  []byte
		writes int
	}
}

// fate is what becomes of a call.
type fate int

const (
	answered  fate = iota
	lost           // on its way there
	forgotten      // done, and the answer is lost
	late           // done when nobody waits for it any more
	hangs
	fates
)

const (
	awayEvery = 25 * time.Second
	awayFor   = 5 * time.Second
)

var (
	errLine    = errors.New("the line to the register broke")
	errChanged = errors.New("somebody else has written")
)

func newRegister(seed uint64) *register {
	rng := rand.New(rand.NewPCG(seed, 50))
	r := &register{slow: []time.Duration{5, 50, 500}[rng.IntN(3)] * time.Millisecond, bad: []int{0, 10, 30}[rng.IntN(3)]}
	r.mu.rng = rng
	return r
}

// mend makes it a good one, for what is to be judged strictly.
func (r *register) mend() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.slow, r.bad = 5*time.Millisecond, 0
}

// spoil makes answers take up to slow, and bad of a hundred calls fail.
func (r *register) spoil(slow time.Duration, bad int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.slow, r.bad = slow, bad
}

// replace changes the value behind the nodes' backs, as an operator can.
func (r *register) replace(value []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.value = value
	r.mu.writes++
}

func (r *register) draw() (wait time.Duration, f fate) {
	r.mu.Lock()
	defer r.mu.Unlock()
	wait = upTo(r.mu.rng, r.slow)
	switch {
	case r.bad == 0:
	case time.Duration(time.Now().UnixNano())%awayEvery < awayFor:
		f = lost
	case r.mu.rng.IntN(100) < r.bad:
		f = lost + fate(r.mu.rng.IntN(int(fates-lost)))
	}
	return wait, f
}

func (r *register) Load(ctx context.Context) ([]byte, string, error) {
	wait, f := r.draw()
	time.Sleep(wait / 2)
	r.mu.Lock()
	value, version := r.mu.value, strconv.Itoa(r.mu.writes)
	r.mu.Unlock()
	time.Sleep(wait / 2)
	switch f {
	case answered:
		return value, version, nil
	case hangs:
		<-ctx.Done()
		return nil, "", ctx.Err()
	}
	return nil, "", errLine
}

func (r *register) Swap(ctx context.Context, version string, value []byte) error {
	wait, f := r.draw()
	time.Sleep(wait / 2)
	switch f {
	case lost:
		return errLine
	case forgotten:
		r.write(version, value)
		return errLine
	case late:
		time.AfterFunc(10*wait, func() { r.write(version, value) })
		return errLine
	case hangs:
		<-ctx.Done()
		time.AfterFunc(wait, func() { r.write(version, value) })
		return ctx.Err()
	}
	done := r.write(version, value)
	time.Sleep(wait / 2)
	if !done {
		return errChanged
	}
	return nil
}

func (r *register) write(version string, value []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if version != strconv.Itoa(r.mu.writes) {
		return false
	}
	r.mu.value = value
	r.mu.writes++
	go r.told("register: %s", value) // who notes it may be waiting for this
	return true
}

// holders are the nodes that have everything.
func (r *register) holders() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var n struct{ Holders []string }
	_ = json.Unmarshal(r.mu.value, &n) // before the first write there is nothing
	return n.Holders
}

// spare waits until the disk of node i, which is down, is not needed any more: the other node takes writes alone. What the register has does
// not show that, for it may be what a witness left that the cell has no more.
func (r *run) spare(i int) {
	alone := func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, err := r.cell.Node(1-i).Set(ctx, "/alone", nil)
		return err == nil
	}
	for r.register != nil && !until(20*time.Second, alone) {
		r.count("disk needed")
		r.cell.Restart(i)
		time.Sleep(10 * time.Second)
		r.cell.Crash(i)
	}
}

// level waits until either node may be lost.
func (r *run) level() {
	if r.register == nil {
		return
	}
	r.register.mend()
	time.Sleep(10 * time.Second) // until then a call that hangs may keep its node from asking again
	// The register alone does not tell: its value may be that of a witness which was removed while the cell had three nodes.
	votes := func(i int) bool { return r.cell.Node(i).Status().Witness.Votes }
	if list := r.register.holders; !until(time.Minute, func() bool { return votes(0) && votes(1) && len(list()) == 2 }) {
		r.fail("all faults are over, and the witness has no vote, or only %v has everything", list())
	}
}
