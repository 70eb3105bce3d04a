package pace

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Window gives out the sequence numbers of a session and knows below which all are answered. Calls that find it full wait
// in the order in which they came, after those that free something.
type Window struct {
	mu struct {
		sync.Mutex
		base    uint64          // the lowest open number; everything below is answered or given up
		next    uint64          // the next to give out
		open    [WindowMax]bool // by number modulo WindowMax, for base <= number < next
		unused  []uint64        // given back; those below base are void
		waiting list.List       // of chan uint64, cap 1, which receives the number; while there is none to give out
		moved   chan struct{}   // closed when base moves; nil = nobody waits for that
	}
}

// WindowMax bounds the commands of a session that are not answered yet; the state machine keeps as many answers.
const WindowMax = 1024

// Ticket is one open sequence number.
type Ticket struct {
	window *Window
	Seq    uint64
	Calls  *Calls // that count it; nil = it is urgent
}

// Init comes before anything else.
func (w *Window) Init() { w.mu.base, w.mu.next = 1, 1 }

// Begin opens the next number. It waits while the window is full; how many may is for calls to say.
func (w *Window) Begin(ctx context.Context, urgent bool, lost <-chan struct{}) (Ticket, error) {
	w.mu.Lock()
	if seq, ok := w.give(); ok {
		w.mu.Unlock()
		return Ticket{window: w, Seq: seq}, nil
	}
	turn := make(chan uint64, 1)
	push := w.mu.waiting.PushBack
	if urgent {
		push = w.mu.waiting.PushFront
	}
	place := push(turn)
	w.mu.Unlock()
	var err error
	select {
	case seq := <-turn:
		return Ticket{window: w, Seq: seq}, nil
	case <-lost:
		err = fault.ErrSessionExpired
	case <-ctx.Done():
		err = fmt.Errorf("%d calls of this session wait for the cell: %w", WindowMax, ctx.Err())
	}
	w.mu.Lock()
	w.mu.waiting.Remove(place) // does nothing if it was this call's turn
	w.mu.Unlock()
	select {
	case seq := <-turn:
		Ticket{window: w, Seq: seq}.close(true)
	default:
	}
	return Ticket{}, err
}

// give opens a number, if there is one. Called with mu held.
func (w *Window) give() (seq uint64, ok bool) {
	for n := len(w.mu.unused); n > 0 && !ok; n-- {
		seq, w.mu.unused = w.mu.unused[n-1], w.mu.unused[:n-1]
		ok = seq >= w.mu.base
	}
	if !ok {
		if w.mu.next == w.mu.base+WindowMax {
			return 0, false
		}
		seq = w.mu.next
		w.mu.next++
	}
	w.mu.open[seq%WindowMax] = true
	return seq, true
}

// Acked returns the number below which all are answered.
func (w *Window) Acked() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.base
}

// Past gives a channel that is closed once more is answered than all below acked.
func (w *Window) Past(acked uint64) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.base > acked {
		past := make(chan struct{})
		close(past)
		return past
	}
	if w.mu.moved == nil {
		w.mu.moved = make(chan struct{})
	}
	return w.mu.moved
}

// End closes the number: its command has ended with err, and nobody will ask for it again.
//
// The number of one that was refused is given to another command, since no copy of the refused one is anywhere. Under
// overload most are refused: their numbers would use up the window while the oldest call waits for its answer, and whoever
// then waits for the window is refused late.
func (t Ticket) End(err error) {
	t.close(errors.Is(err, fault.ErrOverloaded) && !errors.Is(err, fault.ErrUncertain))
}

// close is end, told whether the number was used.
func (t Ticket) close(unused bool) {
	if t.Calls != nil {
		t.Calls.End()
	}
	w := t.window
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.open[t.Seq%WindowMax] = false
	base := w.mu.base
	for w.mu.base < w.mu.next && !w.mu.open[w.mu.base%WindowMax] {
		w.mu.base++
	}
	if w.mu.base > base && w.mu.moved != nil {
		close(w.mu.moved)
		w.mu.moved = nil
	}
	if unused && t.Seq >= w.mu.base {
		w.mu.unused = append(w.mu.unused, t.Seq)
	}
	for w.mu.waiting.Len() > 0 {
		seq, ok := w.give()
		if !ok {
			break
		}
		w.mu.waiting.Remove(w.mu.waiting.Front()).(chan uint64) <- seq
	}
}
