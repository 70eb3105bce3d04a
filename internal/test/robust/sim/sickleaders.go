package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// leaderSteps are the steps in which the service's leader is alive but does not work. A fleet takes at
// most one, after its other steps, so that they do not change which steps a seed chooses.
var leaderSteps = []step{
	{name: "leader hangs", fits: hasWatchdog, take: (*fleet).hangLeader},
	{name: "leaders keep failing", fits: always, take: (*fleet).failEveryLeader, noFaults: true},
}

// watchdogGrace is how long the comment of Watchdog gives a function to return.
const watchdogGrace = 5 * time.Second

var errWorkFailed = fmt.Errorf("%w: the database is unreachable", chubby.ErrStepDown)

func hasWatchdog(f *fleet) bool { return f.config.watchdog > 0 }

// drawLeaderFaults decides whether the candidates have a Watchdog, and which of leaderSteps is taken.
func (m *fleetConfig) drawLeaderFaults(rng *rand.Rand) {
	m.watchdog = pick(rng, 0, 2*time.Second, 15*time.Second) // shorter and longer than a lease
	if oneIn(rng, 2) {
		m.leaderStep = pick(rng, leaderSteps...).name
	}
}

func (f *fleet) watchdogOption() chubby.LockOption {
	if !hasWatchdog(f) {
		return chubby.LockOption{}
	}
	return chubby.Watchdog(f.config.watchdog)
}

// takeLeaderStep takes the step with this name, if it is one of leaderSteps and fits. Without a name the
// seed decides, unless the fleet ends with lossStep instead.
func (f *fleet) takeLeaderStep(name string) {
	if name == "" && !(f.config.endsWithLoss && lossStep.fits(f)) {
		name = f.config.leaderStep
	}
	for _, s := range leaderSteps {
		if s.name == name && s.fits(f) {
			f.heal()
			f.takeStep(s)
			f.heal()
		}
	}
}

// hang is a deadlock that strikes the next leader of the service.
type hang struct {
	struck chan hungLeader // has room for the one leader
	over   chan struct{}
}

type hungLeader struct {
	process *process
	token   chubby.Sequencer
}

// reportProgress is the loop of a leader's work. It returns when work ends. If a hang strikes, it
// ignores work, and returns only when the hang or the program is over.
func (f *fleet) reportProgress(program, work context.Context, p *process, l *chubby.Leadership) {
	for ; work.Err() == nil; pause(work, time.Second) {
		l.Progress()
		if h := f.nextHang.Swap(nil); h != nil {
			h.struck <- hungLeader{p, l.Sequencer()}
			select {
			case <-h.over:
			case <-program.Done():
			}
			return
		}
	}
	if errors.Is(context.Cause(work), chubby.ErrNoProgress) {
		f.errorf("%s has reported progress every second, and its Watchdog has expired", p.id)
	}
}

// hangLeader deadlocks the service's leader. Another process must take over, punctually unless there
// are background faults, and the cell must refuse the old leader's fencing token.
func (f *fleet) hangLeader() {
	h := &hang{make(chan hungLeader, 1), make(chan struct{})}
	defer close(h.over)
	punctual := f.faults == nil
	f.nextHang.Store(h)
	if !f.awaitCondition(func() bool { return len(h.struck) > 0 }) {
		f.fatalf("nobody leads the service")
	}
	hung, since := <-h.struck, time.Now()
	f.logf("%s hangs as the leader of the service", hung.process.id)
	if !f.awaitCondition(func() bool {
		leader := f.ledger.serviceLeader()
		return leader != nil && leader != hung.process
	}) {
		f.fatalf("%s hangs, and nobody takes over", hung.process.id)
	}
	// A dead process from an earlier step may still be first in the queue, for up to a lease.
	took, due := time.Since(since), f.config.watchdog+watchdogGrace
	if punctual && (took < due-time.Second || took > due+15*time.Second) {
		f.errorf("%s was replaced after %v, want %v", hung.process.id, took, due)
	}
	if punctual && len(hung.process.node.Status().Stopping) == 0 {
		f.errorf("%s does not report that its leader function still runs", hung.process.id)
	}
	f.retryOperatorCall("have a late write refused", func(ctx context.Context, n *chubby.Node) error {
		_, err := n.Set(ctx, "/late", nil, chubby.IfHolds(hung.token))
		if err == nil {
			f.errorf("the cell accepts the fencing token of %s, which was replaced", hung.process.id)
		}
		if errors.Is(err, chubby.ErrStaleSequencer) {
			return nil
		}
		return err
	})
}

// failEveryLeader makes the work of every leader fail with an error. The verdict must say so until the
// work succeeds again, as a problem only with a Watchdog.
func (f *fleet) failEveryLeader() {
	var found health.Finding
	isReported := func() bool {
		return slices.ContainsFunc(f.verdict().Findings, func(next health.Finding) bool {
			found = next
			return strings.Contains(next.Text, servicePath+" keeps failing")
		})
	}
	const longestTerm = 4 * time.Second
	for _, p := range f.processes() {
		p.failsWithError.Store(true)
		p.failsAfter.Store(int64(time.Millisecond + upTo(f.rng, longestTerm)))
	}
	if !poll(2*healTime, time.Second, isReported) {
		f.fatalf("every leader fails, and the verdict does not say so")
	}
	if found.Advice == hasWatchdog(f) {
		f.errorf("the Watchdog is %v, and the verdict has %+v", f.config.watchdog, found)
	}
	time.Sleep(2 * longestTerm) // more short terms make the report end sooner
	for _, p := range f.processes() {
		p.failsAfter.Store(0)
		p.failsWithError.Store(false)
	}
	time.Sleep(longestTerm) // the present leader may still step down
	if !poll(3*healTime, time.Second, func() bool { return !isReported() }) {
		f.fatalf("the leader works again, and the verdict says: %s", found.Text)
	}
}

// workError returns the error with which the work of a leader fails.
func (p *process) workError() error {
	if p.failsWithError.Load() {
		return errWorkFailed
	}
	return chubby.ErrStepDown
}
