package stepdowns

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Path is the election of every play.
const Path = "/ledger"

// DefaultSeeds returns how many seeds cover each case once, or on both kinds of client if the slow
// tests are enabled.
func DefaultSeeds() int {
	if slow.Enabled() {
		return 2 * len(cases)
	}
	return len(cases)
}

// Style is one way to work under a leadership.
type Style struct {
	// Run is one replica. It must call Replica.Work, and return when ctx has ended.
	Run func(ctx context.Context, r *Replica)
	// NoPriority is set if Run ignores Replica.Options, so that a switchover is impossible.
	NoPriority bool
}

type disturbance string

const (
	calm       disturbance = "calm"
	outage     disturbance = "outage" // all leases run out, but the sessions survive
	cutOff     disturbance = "cut off"
	switchover disturbance = "switchover"
	shutdown   disturbance = "shutdown"
)

// moment is an event of the first leadership. The call of StepDown follows it at once or a little later.
type moment string

const (
	anyTime   moment = "any time"
	granted   moment = "granted"
	cancelled moment = "cancelled" // the context of the work has ended
	returned  moment = "returned"  // the function of RunLeader has returned; as cancelled if the style has none
	resumed   moment = "resumed"   // the session is active again
)

var cases = [...]struct {
	disturbance
	moment
}{
	{calm, granted}, {calm, anyTime},
	{outage, granted}, {outage, anyTime}, {outage, cancelled}, {outage, returned}, {outage, resumed},
	{cutOff, anyTime}, {cutOff, cancelled}, {cutOff, returned},
	{switchover, anyTime}, {switchover, cancelled}, {switchover, returned},
	{shutdown, anyTime}, {shutdown, cancelled}, {shutdown, returned},
}

const (
	lease       = 6 * time.Second
	disturbedAt = 3 * time.Second
	faultLength = lease + 3*time.Second
	pause       = 500 * time.Millisecond // between two writes
	patience    = 2 * time.Minute
)

// errWrite is the cause of each step-down. No other work may see it.
var errWrite = fmt.Errorf("the password is swordfish: %w", io.EOF)

// play is one seed in one style.
type play struct {
	t           *testing.T
	disturbance disturbance
	moment      moment
	remote      bool          // the first leader uses a remote client
	prioritized bool          // the candidates have a Priority
	delay       time.Duration // from the moment to the call of StepDown
	lateBy      time.Duration // of the lost write
	stopTime    time.Duration // how long a function of RunLeader takes to return

	background sync.WaitGroup
	trigger    sync.Once
	done       chan struct{} // closed when StepDown has returned

	// mu makes each write atomic with the check that permits it, and with the call of StepDown.
	mu        sync.Mutex
	guard     *fence.Guard
	rows      []int
	first     *chubby.Leadership
	newest    *chubby.Leadership
	doneAt    time.Time // zero until StepDown has returned
	workers   map[*worker]bool
	functions map[chubby.Sequencer]bool // the running functions of RunLeader
	wroteLast *Replica
}

// Play plays each of n seeds in a subtest.
func Play(t *testing.T, style Style, firstSeed, n int) {
	for seed := firstSeed; seed < firstSeed+n; seed++ {
		c := cases[seed%len(cases)]
		if c.disturbance == switchover && style.NoPriority {
			continue
		}
		t.Run(fmt.Sprintf("seed=%d/%s/%s", seed, c.disturbance, c.moment), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newPlay(t, seed).run(style) })
		})
	}
}

func newPlay(t *testing.T, seed int) *play {
	c, random := cases[seed%len(cases)], rand.New(rand.NewPCG(uint64(seed), 0))
	upTo := func(d time.Duration) time.Duration { return time.Duration(random.Int64N(int64(d))) }
	oneOf := func(list ...time.Duration) time.Duration { return list[random.IntN(len(list))] }
	p := &play{
		t: t, disturbance: c.disturbance, moment: c.moment,
		remote:      (seed+seed/len(cases))%2 == 1,
		prioritized: c.disturbance == switchover || random.IntN(2) == 0,
		delay:       oneOf(0, 0, time.Millisecond, upTo(2*time.Second)),
		lateBy:      upTo(2 * faultLength),
		stopTime:    oneOf(0, upTo(time.Second), upTo(2*faultLength)),
		done:        make(chan struct{}),
		workers:     make(map[*worker]bool),
		functions:   make(map[chubby.Sequencer]bool),
	}
	if c.moment == anyTime {
		p.delay = upTo(disturbedAt + 2*faultLength)
	}
	t.Logf("remote %v, priority %v, delay %v, late by %v, stop time %v", p.remote, p.prioritized, p.delay, p.lateBy, p.stopTime)
	return p
}

func (p *play) run(style Style) {
	cell := chubbytest.NewCell(p.t, 3, func(o *chubby.Options) { o.HeartbeatTimeout, o.SessionLease = time.Second, lease })
	p.guard = fence.New(cell.Leader().Cell(), Path)
	client := cell.Node(0).Client
	if p.remote {
		client = cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = lease })
	}
	defer p.background.Wait()
	leader := p.start(style, cell, 0, client)
	defer leader.stop()
	time.Sleep(time.Second)
	standby := p.start(style, cell, 1, cell.Node(1).Client)
	defer standby.stop()
	time.Sleep(disturbedAt - time.Second)
	p.disturb(cell, leader)
	select {
	case <-p.done:
	case <-time.After(patience):
		p.t.Fatalf("the moment %q has not come", p.moment)
	}
	time.Sleep(p.lateBy + pause)

	survivor := standby
	if p.disturbance != shutdown { // the replica that has stepped down must still be a candidate
		standby.stop()
		survivor = leader
	}
	p.awaitWrite(survivor)
	p.checkLedger()
}

func (p *play) disturb(cell *chubbytest.Cell, leader *Replica) {
	switch p.disturbance {
	case outage:
		cell.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(faultLength)
	case cutOff:
		if p.remote {
			for i := range cell.Nodes() {
				cell.CutClients(i)
			}
		} else {
			cell.Partition([]int{0})
		}
		time.Sleep(2 * faultLength)
	case switchover:
		ctx, cancel := context.WithTimeout(p.t.Context(), patience)
		defer cancel()
		_ = cell.Node(2).Switchover(ctx, Path, "") // it may fail if StepDown comes first
	case shutdown:
		leader.stop()
	}
	cell.Heal()
}

// reach calls StepDown, now or after the play's delay, when l is the first leadership and m is the
// play's moment.
func (p *play) reach(m moment, l *chubby.Leadership) {
	p.mu.Lock()
	due := m == p.moment && l == p.first
	p.mu.Unlock()
	if !due {
		return
	}
	p.trigger.Do(func() {
		if m == granted && p.delay == 0 {
			p.stepDown(l) // on the goroutine of the function, before its first statement
			return
		}
		p.background.Go(func() {
			time.Sleep(p.delay)
			p.stepDown(l)
		})
	})
}

// stepDown loses a write of l and calls StepDown. Every worker then tries to write at once.
func (p *play) stepDown(l *chubby.Leadership) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer close(p.done)
	if token, row := l.Sequencer(), len(p.rows)+1; p.guard.Check(token) == nil {
		p.background.Go(func() {
			time.Sleep(p.lateBy)
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.guard.Check(token) == nil {
				p.rows = append(p.rows, row)
			}
		})
	}
	later, began := p.newest, time.Now()
	laterLeads := later != l && later.Remaining() > 0
	l.StepDown(errWrite)
	if p.doneAt = time.Now(); p.doneAt != began {
		p.t.Errorf("StepDown has waited for %v", p.doneAt.Sub(began))
	}
	for w := range p.workers {
		p.writeLocked(w)
	}
	if laterLeads && errors.Is(context.Cause(later.Context()), chubby.ErrStepDown) {
		p.t.Error("StepDown has ended a later leadership")
	}
	p.checkHidden(context.Cause(l.Context()))
}

// checkHidden fails the test if err, which other work has got, shows the cause of the step-down.
func (p *play) checkHidden(err error) {
	if errors.Is(err, io.EOF) || strings.Contains(fmt.Sprintf("%+v", err), "swordfish") {
		p.t.Errorf("other work got the error %v", err)
	}
}

// awaitWrite waits until r adds another row.
func (p *play) awaitWrite(r *Replica) {
	swap := func() (last *Replica) {
		p.mu.Lock()
		defer p.mu.Unlock()
		last, p.wroteLast = p.wroteLast, nil
		return last
	}
	swap()
	for deadline := time.Now().Add(patience); swap() != r; time.Sleep(pause) {
		if time.Now().After(deadline) {
			p.t.Fatalf("replica %d does not lead, although it is the only one left", r.Host)
		}
	}
}

func (p *play) checkLedger() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, row := range p.rows {
		if row != i+1 {
			p.t.Fatalf("row %d was written twice", row)
		}
	}
}
