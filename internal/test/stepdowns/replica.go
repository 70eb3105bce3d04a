package stepdowns

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/base/life"
)

// Replica is one of the two processes of a play.
type Replica struct {
	Client  *chubby.Client
	Cell    *chubbytest.Cell
	Host    int                 // the node on whose machine it listens and dials
	Options []chubby.LockOption // for its campaigns

	play *play
	stop context.CancelFunc
}

func (p *play) start(style Style, cell *chubbytest.Cell, host int, client *chubby.Client) *Replica {
	ctx, stop := context.WithCancel(p.t.Context())
	r := &Replica{Client: client, Cell: cell, Host: host, play: p, stop: stop}
	if p.prioritized {
		r.Options = append(r.Options, chubby.Priority(0))
	}
	p.background.Go(func() { style.Run(ctx, r) })
	return r
}

// T returns the test of the play.
func (r *Replica) T() *testing.T { return r.play.t }

// RunLeader is Client.RunLeader with the play's checks. The function is slow to return.
func (r *Replica) RunLeader(ctx context.Context, address string, fn func(context.Context, *chubby.Leadership) error) {
	p := r.play
	err := r.Client.RunLeader(ctx, Path, []byte(address), func(ctx context.Context, l *chubby.Leadership) error {
		r.Begin(l)
		p.setRunning(l, true)
		defer p.reach(returned, l)
		defer p.setRunning(l, false)
		p.meet(ctx, l, cancelled)
		defer time.Sleep(p.stopTime)
		return fn(ctx, l)
	}, r.Options...)
	if p.checkHidden(err); ctx.Err() == nil {
		p.t.Errorf("RunLeader of replica %d returned %v", r.Host, err)
	}
}

// setRunning records that a function begins or returns. Only a leader that is cut off may overlap
// with its successor.
func (p *play) setRunning(l *chubby.Leadership, running bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !running {
		delete(p.functions, l.Sequencer())
		return
	}
	if len(p.functions) > 0 && p.disturbance != cutOff {
		p.t.Errorf("%v leads before the function of %v has returned", l.Sequencer(), p.functions)
	}
	p.functions[l.Sequencer()] = true
}

// Won tells the play of a leadership that has no function. Its work ends with ctx.
func (r *Replica) Won(ctx context.Context, l *chubby.Leadership) {
	r.play.meet(l.Context(), l, cancelled, returned)
	r.play.meet(ctx, l, cancelled, returned)
}

// meet records l, and follows the moments of the first leadership. The moments atEnd come when ctx ends.
func (p *play) meet(ctx context.Context, l *chubby.Leadership, atEnd ...moment) {
	p.mu.Lock()
	first := p.first == nil
	if first {
		p.first = l
	}
	p.newest = l
	p.mu.Unlock()
	for _, m := range atEnd {
		context.AfterFunc(ctx, func() { p.reach(m, l) })
	}
	if first {
		p.background.Go(func() { p.awaitResumption(l) })
		p.reach(anyTime, l)
		p.reach(granted, l)
	}
}

func (p *play) awaitResumption(l *chubby.Leadership) {
	if p.moment != resumed {
		return
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), patience)
	defer cancel()
	inDoubt := false
	for state := range l.Session().States(ctx) {
		if inDoubt && state == chubby.SessionActive {
			p.reach(resumed, l)
			return
		}
		inDoubt = state != chubby.SessionActive
	}
}

// Begin checks a function or a request that has just begun under l. One that begins at the same
// virtual time as StepDown may have been admitted before it.
func (r *Replica) Begin(l *chubby.Leadership) {
	p := r.play
	p.mu.Lock()
	defer p.mu.Unlock()
	if l == p.first && !p.doneAt.IsZero() && time.Now().After(p.doneAt) {
		p.t.Errorf("a function or a request has begun %v after StepDown", time.Since(p.doneAt))
	}
}

// CheckError fails the test if err, which a caller has got, shows the cause of the step-down.
func (r *Replica) CheckError(err error) { r.play.checkHidden(err) }

type worker struct {
	replica *Replica
	ask     func() *chubby.Leadership
}

// Work adds rows until ctx ends, twice a second and right after StepDown has returned. Before each
// row it calls ask, which returns the leadership to write under, or nil. ask must not block.
func (r *Replica) Work(ctx context.Context, ask func() *chubby.Leadership) {
	p, w := r.play, &worker{r, ask}
	for more := true; more; more = life.Sleep(ctx, pause) {
		p.mu.Lock()
		p.workers[w] = true
		p.writeLocked(w)
		p.mu.Unlock()
	}
	p.checkHidden(context.Cause(ctx))
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.workers, w)
}

// WorkWhile is Work for code that writes under l while ctx is live.
func (r *Replica) WorkWhile(ctx context.Context, l *chubby.Leadership) {
	r.Work(ctx, func() *chubby.Leadership {
		if ctx.Err() != nil {
			return nil
		}
		return l
	})
}

// Serve is a handler of a request under l, which writes for about a second.
func (r *Replica) Serve(request context.Context, l *chubby.Leadership) {
	r.Begin(l)
	ctx, cancel := context.WithTimeout(request, 2*pause+time.Millisecond)
	defer cancel()
	r.Work(ctx, func() *chubby.Leadership {
		if request.Err() != nil {
			return nil
		}
		return l
	})
}

func (p *play) writeLocked(w *worker) {
	l := w.ask()
	if l == nil {
		return
	}
	if l == p.first && !p.doneAt.IsZero() {
		p.t.Errorf("work has begun under the old token, %v after StepDown", time.Since(p.doneAt))
	}
	if p.guard.Check(l.Sequencer()) == nil {
		p.rows, p.wroteLast = append(p.rows, len(p.rows)+1), w.replica
	}
}
