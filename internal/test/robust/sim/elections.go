package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/session"
)

// election is an election whose candidates have no value or a default value. Its leaders either
// all publish a value, which the next campaign must replace, or all store data, which it must keep.
type election struct {
	path   string
	stores bool

	stored atomic.Bool // a leader's write of data was acknowledged
}

const (
	defaultValue = "host"
	storedData   = "data"
)

// useElections runs two candidates in each kind of election, on random nodes and clients.
func (r *run) useElections(ctx context.Context) {
	var candidates sync.WaitGroup
	defer candidates.Wait()
	elections := []*election{{path: "/elected/values"}, {path: "/elected/data", stores: true}}
	for i := range 2 * len(elections) {
		rng := rand.New(rand.NewPCG(r.plan.Seed, 70+uint64(i)))
		candidates.Go(func() {
			for ; ctx.Err() == nil; pause(ctx, time.Second) {
				r.campaign(ctx, rng, elections[i/2])
			}
		})
	}
}

// campaign is a candidate for a few leases. Each call of its function must get a larger token.
func (r *run) campaign(ctx context.Context, rng *rand.Rand, e *election) {
	ctx, cancel := context.WithTimeout(ctx, upTo(rng, 8*r.plan.Lease))
	defer cancel()
	c := r.place(rng.IntN(r.plan.Nodes + r.plan.Clients))
	s, err := c.NewSession(ctx, chubby.SessionOptions{})
	if err != nil {
		return
	}
	defer s.Close(context.Background()) // if this fails, the lease expires
	value, opts := "", []chubby.LockOption(nil)
	if rng.IntN(2) == 0 {
		value, opts = defaultValue, append(opts, session.DefaultValue[chubby.LockOption]())
	}
	var last chubby.Sequencer
	_ = s.RunLeader(ctx, e.path, []byte(value), func(ctx context.Context, l *chubby.Leadership) error {
		if last.Generation != 0 && l.Sequencer().Compare(last) <= 0 {
			r.fail("the leader of %s got the token %v after %v", e.path, l.Sequencer(), last)
		}
		last = l.Sequencer()
		r.leadElection(ctx, c, l, e, value)
		<-ctx.Done()
		return nil
	}, opts...)
}

// leadElection checks what the grant has left in the election's file, and then writes that file.
func (r *run) leadElection(ctx context.Context, c *chubby.Client, l *chubby.Leadership, e *election, value string) {
	stored := e.stored.Load()
	file, err := c.Get(ctx, e.path)
	if err != nil {
		return
	}
	info, err := c.Leader(ctx, e.path)
	if err != nil || info.Sequencer != l.Sequencer() { // the file may have been read under a later token
		return
	}
	switch got := string(file.Data); {
	case stored && got != storedData:
		r.fail("a campaign has replaced the data at %s with %q", e.path, got)
	case info.Revision < info.Generation:
		r.count("new token in place")
	case stored:
		r.count("data kept by a campaign")
	case !e.stores && (got != value || string(info.Value) != value):
		r.fail("the new leader of %s finds %q, and is shown with %q; want %q", e.path, got, info.Value, value)
	case !e.stores:
		r.count("value replaced by a campaign")
	}
	if !e.stores {
		_ = l.Publish(ctx, []byte("ready")) // any outcome will do
	} else if _, err := c.Set(ctx, e.path, []byte(storedData), chubby.IfHolds(l.Sequencer())); err == nil {
		e.stored.Store(true)
	}
}
