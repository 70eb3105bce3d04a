package transport

import (
	"context"
	"sync"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// ClientHandler answers the calls of one dialled client's stream.
type ClientHandler interface {
	// Call answers one call, in a goroutine of its own: with an error, or with what it gives to send, which returns when the
	// stream has taken all of it. ctx ends when the client gives up, and with the stream.
	Call(ctx context.Context, k wire.Kind, payload []byte, send func(context.Context, []byte) error) error
	// Leave is called when the stream is gone and none of its calls runs any more.
	Leave()
}

// callLimit bounds the running calls of one sort. Each sort has its own, so that what frees something, and what keeps sessions alive, gets
// through however many writes and reads are running.
type callLimit struct {
	perStream int           // calls of one stream that run at a time
	places    chan struct{} // one for each running call of all streams
}

// callLimits are those of one transport.
type callLimits struct {
	node    callLimit // between nodes
	forward callLimit // commands that members forward, of which some wait at the cell leader; its queue bounds them
	caching callLimit // what members pass on for clients that cache, most of which waits for something to tell
	found   callLimit // questions of those who may not belong to the cell
	client  callLimit // reads and writes of dialled clients
	urgent  callLimit // KeepAlives of dialled clients, what frees something, and what operators do
	watch   callLimit // watches of dialled clients that wait for something to tell
}

const (
	maxForwards       = 16384 // frames of one member
	maxAllForwards    = 1 << 16
	maxQuestions      = 4    // of one stream of purpose Found
	maxClientCalls    = 1280 // of one dialled client, of each sort
	maxAllClientCalls = 16384
	maxAllUrgent      = 8192
	MaxClientWatches  = 16384 // of one dialled client
	maxAllWatches     = 1 << 20
)

// newCallLimits gives clients so many places for ordinary calls, and as many for urgent ones; 0 = as many as one process can bear.
func newCallLimits(places int) callLimits {
	client, urgent := maxAllClientCalls, maxAllUrgent
	if places > 0 {
		client, urgent = places, places
	}
	return callLimits{
		node:    callLimit{maxStreamCalls, make(chan struct{}, maxCalls)},
		forward: callLimit{maxForwards, make(chan struct{}, maxAllForwards)},
		caching: callLimit{maxForwards, make(chan struct{}, maxAllForwards)},
		found:   callLimit{maxQuestions, make(chan struct{}, maxAsking*maxQuestions)},
		client:  callLimit{maxClientCalls, make(chan struct{}, client)},
		urgent:  callLimit{maxClientCalls, make(chan struct{}, urgent)},
		watch:   callLimit{MaxClientWatches, make(chan struct{}, maxAllWatches)},
	}
}

// of is the limit for a client's call.
func (l *callLimits) of(k wire.Kind) *callLimit {
	switch k {
	case wire.KindUrgent, wire.KindRenew, wire.KindContact, wire.KindAttach, wire.KindTrack, wire.KindEnd,
		wire.KindCell, wire.KindCacheRenew, wire.KindManage:
		return &l.urgent
	case wire.KindNext, wire.KindCachePoll:
		return &l.watch
	}
	return &l.client
}

// running are the calls of one accepted stream that have not been answered.
type running struct {
	mu         sync.Mutex
	m          map[uint64]context.CancelFunc
	callLimits map[*callLimit]int // how many of each
}

func newRunning() *running {
	return &running{m: make(map[uint64]context.CancelFunc), callLimits: make(map[*callLimit]int)}
}

// begin registers a call. It reports false if there are too many, or if the id is taken.
func (r *running) begin(id uint64, l *callLimit, cancel context.CancelFunc) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, taken := r.m[id]; taken || r.callLimits[l] >= l.perStream {
		return false
	}
	r.m[id] = cancel
	r.callLimits[l]++
	return true
}

func (r *running) end(id uint64, l *callLimit) {
	r.mu.Lock()
	cancel := r.m[id]
	delete(r.m, id)
	r.callLimits[l]--
	r.mu.Unlock()
	cancel()
}

func (r *running) cancel(id uint64) {
	r.mu.Lock()
	cancel := r.m[id]
	r.mu.Unlock()
	if cancel != nil {
		cancel()
	}
}
