package member

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/transport"
)

// freshness is what FastGet knows about the age of local memory. Times are of Clock.Boot.
type freshness struct {
	mu struct {
		sync.Mutex
		pending []confirmation // answered, not yet applied here; indexes and times both ascend
	}
	at    atomic.Int64 // when the newest question was sent whose index is applied here
	known atomic.Bool  // there is one: this node has caught up since its start
	took  atomic.Int64 // how long the last question to the leader was on its way; of a leader: the last one to a majority

	current atomic.Pointer[period] // see Node.Current
}

// period lasts until this node next falls behind the cell; see Node.Current.
type period struct {
	ctx context.Context
	end context.CancelFunc
}

func newPeriod() *period {
	ctx, end := context.WithCancel(context.Background())
	return &period{ctx, end}
}

type confirmation struct {
	index uint64
	sent  time.Duration
}

// confirmationsMax bounds what is remembered while this node lags; with more, the oldest answers merge into later ones,
// which makes Age larger, never smaller.
const confirmationsMax = 64

// confirmed notes that the leader, asked at sent, named index.
func (n *Node) confirmed(index uint64, sent time.Duration) {
	f := &n.freshness
	f.mu.Lock()
	if len(f.mu.pending) == confirmationsMax {
		f.mu.pending = f.mu.pending[1:]
	}
	f.mu.pending = append(f.mu.pending, confirmation{index, sent})
	f.mu.Unlock()
	n.updateAge(n.root.Load())
}

// updateAge moves the freshness up to what root has.
func (n *Node) updateAge(root *state.State) {
	f := &n.freshness
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(f.mu.pending) > 0 && f.mu.pending[0].index <= root.Index() {
		f.set(f.mu.pending[0].sent)
		f.mu.pending = f.mu.pending[1:]
	}
}

// confirmedAsLeader notes a good confirm round. The leader's memory is as of the start of that round.
func (n *Node) confirmedAsLeader(started time.Duration) {
	f := &n.freshness
	f.mu.Lock()
	defer f.mu.Unlock()
	f.took.Store(int64(n.clock.Boot() - started))
	f.set(started)
}

func (f *freshness) set(t time.Duration) {
	if !f.known.Load() || int64(t) > f.at.Load() {
		f.at.Store(int64(t))
		f.known.Store(true)
	}
}

// Age returns how old what is readable here may be, or ErrNoLeader before this node has caught up once.
func (n *Node) Age() (time.Duration, error) {
	if !n.freshness.known.Load() {
		return 0, fmt.Errorf("%w: this node has not caught up with the cell since it started", fault.ErrNoLeader)
	}
	return max(n.clock.Boot()-time.Duration(n.freshness.at.Load()), 0), nil
}

// refresh keeps Age small, and lets this node catch up after its start, when nobody reads.
func (n *Node) refresh() {
	behind := false
	for {
		ctx, cancel := context.WithTimeout(n.Life(), n.CallTimeout())
		err := n.refreshOnce(ctx)
		cancel()
		if err != nil && n.Life().Err() == nil {
			n.log.Debug("not in touch with the cell", "err", err)
		}
		switch t := n.LeaderContact(); {
		case t.InContact:
			behind = false
		case t.Leader != "" && !behind:
			behind = true
			n.freshness.current.Swap(newPeriod()).end()
		}
		pause := n.opts.HeartbeatTimeout
		if age, err := n.Age(); err == nil {
			pause = max(pause-age, pause/2)
		}
		t := time.NewTimer(pace.Earlier(pause, n.heartbeatInterval())) // this node is awake then anyhow, and the leader if their clocks agree
		select {
		case <-t.C:
		case <-n.Life().Done():
			t.Stop()
			return
		}
	}
}

// Current gives a context that ends when this node next falls behind a cell that has a leader. A client that only waits for events is
// then better off with another member. Without a leader there is none to go to, and looking for one would only keep the cell busy.
func (n *Node) Current() context.Context { return n.freshness.current.Load().ctx }

// refreshOnce asks the leader what it knows anyhow. Where that brings no answer, or this node has yet to catch up, it reads.
func (n *Node) refreshOnce(ctx context.Context) error {
	if r := n.proposer.route(); r.server != "" && n.freshness.known.Load() && n.askRecent(r) == nil {
		return nil
	}
	_, err := n.Read(ctx)
	return err
}

// askRecent gives up when the leader of r is no longer that.
func (n *Node) askRecent(r route) error {
	ctx, cancel := context.WithTimeout(r.ctx, n.CallTimeout())
	defer cancel()
	sent := n.clock.Boot()
	answer, err := n.transport.Call(ctx, r.server, wire.KindRecent, nil)
	if err != nil {
		return err
	}
	known, err := wire.ParseRecent(answer)
	if err != nil {
		return err
	}
	n.freshness.took.Store(int64(n.clock.Boot() - sent))
	n.confirmed(known.Index, sent-known.Age)
	return nil
}

// answerRecent is the leader's side of askRecent. It begins a confirm round only if the last one is no longer recent, so
// that all members share one, however many they are.
func (n *Node) answerRecent(ctx context.Context, _ transport.PeerInfo, _ []byte) ([]byte, error) {
	if n.proposer.route().term == nil || n.stalled() {
		return nil, transport.ErrNotLeader
	}
	age, err := n.Age()
	if err != nil || age > n.opts.HeartbeatTimeout/4 {
		if _, err = n.Read(ctx); err == nil {
			age, err = n.Age()
		}
	}
	if err != nil {
		return nil, transport.ErrNotLeader
	}
	// The root after the age: it has what it had then, or more.
	return wire.AppendRecent(nil, &wire.Recent{Index: n.root.Load().Index(), Age: age}), nil
}
