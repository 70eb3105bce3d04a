package serving

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby"
)

// Leader is what a process knows about the leader of an election at one time.
type Leader struct {
	Want  Want   // names the leadership
	Value string // what the leader has published, after [Locate]
	Err   error  // why no leader is known: ErrNotElected, ErrLocating, ErrClosed, or an error of the watch
	Doubt error  // why other machines may not reach Value; see [Locate]

	// Outdated ends when something newer is known, if only another Value.
	Outdated context.Context
	// Replaced ends when this leadership is known to be over, or when the watch ends.
	Replaced context.Context
}

// watchAgain is how long Watch waits after the cell has refused a watch.
const watchAgain = time.Second

// Watch calls tell with each new state of the election at path, until ctx ends or the client is
// closed. The last state has the error ErrClosed. The contexts of a state end after the next call
// of tell, so a goroutine that they wake finds the next state.
func Watch(ctx context.Context, client *chubby.Client, path string, tell func(Leader)) {
	w := watcher{tell: tell, outdate: func() {}, replace: func() {}}
	for w.observe(ctx, client, path) {
		select {
		case <-time.After(watchAgain):
		case <-ctx.Done():
		}
	}
	w.announce(Leader{Err: chubby.ErrClosed}, Want{})
	w.replace()
}

type watcher struct {
	tell             func(Leader)
	leadership       Want // the last one that the cell has named; zero if nobody leads
	replaced         context.Context
	outdate, replace context.CancelFunc
}

// observe follows the election until the watch fails, and reports whether to watch again.
func (w *watcher) observe(ctx context.Context, client *chubby.Client, path string) bool {
	for info, err := range client.ObserveLeader(ctx, path) {
		switch {
		case ctx.Err() != nil, errors.Is(err, chubby.ErrClosed):
			return false
		case err != nil:
			w.announce(Leader{Err: err}, w.leadership) // which may still stand
		case info.Generation == 0:
			w.announce(Leader{Err: chubby.ErrNotElected}, Want{})
		default:
			want := Want{Cell: client.Cell(), Path: info.Path, Generation: info.Generation, Session: info.Session}
			if want != w.leadership && HasWildcard(string(info.Value)) { // Locate may have to wait
				w.announce(Leader{Err: ErrLocating}, want)
			}
			l := Leader{Want: want}
			l.Value, l.Doubt = Locate(ctx, client, info)
			w.announce(l, want)
		}
	}
	return true
}

// ErrLocating is the error of a leader while its wildcard address is looked up.
var ErrLocating = errors.New("the cell has not said yet at which address it knows the leader")

func (w *watcher) announce(l Leader, leadership Want) {
	if w.replaced == nil || leadership != w.leadership {
		defer w.replace()
		w.leadership = leadership
		w.replaced, w.replace = context.WithCancel(context.Background())
	}
	defer w.outdate()
	l.Outdated, w.outdate = context.WithCancel(context.Background())
	l.Replaced = w.replaced
	w.tell(l)
}

// Silence is how long a sender waits for more of an answer from a leader that was replaced. The
// rest may be on its way, but a frozen machine sends nothing and closes nothing.
const Silence = time.Second

// AfterReplaced calls f when l has been replaced for the time d, unless stop is called before. The
// time counts from the call of AfterReplaced at the earliest. stop does not wait for f.
func (l *Leader) AfterReplaced(d time.Duration, f func()) (stop func()) {
	stopped := make(chan struct{})
	forget := context.AfterFunc(l.Replaced, func() {
		select {
		case <-time.After(d):
			f()
		case <-stopped:
		}
	})
	return func() {
		forget()
		close(stopped)
	}
}

// Pause returns how long to wait before a leader is asked again that has refused a request, or
// could not be reached, the given number of times in a row.
func Pause(failures int) time.Duration {
	pause := min(10*time.Millisecond<<min(max(failures-1, 0), 6), 500*time.Millisecond)
	return pause/2 + rand.N(pause/2)
}
