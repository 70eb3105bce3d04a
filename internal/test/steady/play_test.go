package steady

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A play is one row in one setting, in a cell of its own.
type play struct {
	setting
	row row
	t   *testing.T

	cell     *chubbytest.Cell
	register register       // for the topology "witness"
	node     *chubby.Node   // survives the failover
	client   *chubby.Client // is under load; the checks call it "same"
	other    *chubby.Client // is always remote
	log      *slog.Logger   // leads to logCheck

	serviceURL string // set by startService
	httpClient *http.Client

	ctx        context.Context // ends with the play
	stop       context.CancelFunc
	background sync.WaitGroup // goroutines that may run until ctx ends

	calls    int           // how many have begun
	calm     atomic.Bool   // the cell is neither starting nor failing over
	patience time.Duration // how long after the load its calls may run, and then their remains may last
	harmful  bool          // the row does harm on purpose, so a failed check does not fail the test
	failed   sync.Map      // has the names of the failed checks as keys
}

// newPlay prepares a play up to the start of its load. Call it in a synctest bubble.
func newPlay(t *testing.T, r row, s setting, opts ...func(*chubby.Options)) *play {
	t.Logf("%+v", s)
	// The patience exceeds a minute, because a row may abandon a session with such a lease.
	p := &play{setting: s, row: r, t: t, patience: 75 * time.Second}
	p.ctx, p.stop = context.WithCancel(t.Context())
	p.log = slog.New(slog.NewTextHandler(logCheck{p}, &slog.HandlerOptions{Level: slog.LevelDebug}))
	t.Cleanup(p.background.Wait)
	p.openCell(opts...)
	if r.prepare != nil {
		r.prepare(p)
	}
	p.startBystanders(p.client, "same", "/primary")
	p.startBystanders(p.other, "other", "/held")
	time.Sleep(time.Second) // The checks compare with an idle cell.
	return p
}

// run applies the load for two and a half leases, with all checks beside it.
func (p *play) run() {
	before, term := p.countResources(), p.node.Status().Term
	length := max(p.Lease*5/2, 4*time.Second)
	end := time.Now().Add(length)
	more := func() bool { return time.Now().Before(end) }

	p.calm.Store(true)
	var tasks sync.WaitGroup
	tasks.Go(func() { p.repeatCall(more) })
	tasks.Go(func() { p.checkLatency(p.client, "same", more) })
	tasks.Go(func() { p.checkLatency(p.other, "other", more) })
	tasks.Go(func() { p.checkStatus(more) })
	tasks.Go(p.checkTimers)
	if p.Failover != "" {
		time.Sleep(length / 2)
		p.failOver()
		term = p.node.Status().Term
	}
	time.Sleep(time.Until(end))

	p.checkNothingHangs(&tasks)
	p.checkNothingIsLeft(before)
	p.checkTerm(term)
}

// repeatCall makes the row's call at the setting's rate while more returns true. It slows down if too
// many calls overlap, because an overloaded cell is not a healthy one.
func (p *play) repeatCall(more func() bool) {
	var calls sync.WaitGroup
	defer calls.Wait()
	running := make(chan struct{}, max(64, p.Rate/2))
	for more() {
		running <- struct{}{}
		p.calls++
		path := fmt.Sprint("/load/", p.calls)
		calls.Go(func() {
			defer func() { <-running }()
			ctx, cancel := p.newCallContext()
			defer cancel()
			err := turn{ctx, p.client, p, path}.callRow()
			if ctx.Err() == nil {
				p.checkResult(err)
			}
		})
		time.Sleep(time.Second / time.Duration(p.Rate))
	}
}

// newCallContext returns the context for one call. With Abandon, one call in eight stays patient, to
// show that the abandoned calls do not harm it.
func (p *play) newCallContext() (context.Context, context.CancelFunc) {
	if p.Abandon == "" || rand.N(8) == 0 {
		return p.ctx, func() {} // Cancelling would clean up what the call has leaked.
	}
	after := rand.N(p.RoundTrip << rand.N(5)) // up to 16 round trips, but mostly few
	if p.Abandon == "deadline" {
		return context.WithTimeout(p.ctx, after)
	}
	ctx, cancel := context.WithCancel(p.ctx)
	time.AfterFunc(after, cancel)
	return ctx, cancel
}
