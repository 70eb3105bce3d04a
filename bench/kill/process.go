package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
)

// process is a node in a process of its own. All methods are safe for concurrent use.
type process struct {
	*child.Process
	requests chan request
	opened   chan struct{} // closed by the first response
	writer   sync.WaitGroup

	mu struct {
		sync.Mutex
		pending map[uint64]chan response // cap 1 each
		last    uint64                   // ID of the newest request
		meant   bool                     // the driver has ended it, or is about to
	}
}

// errEnded means that the process ended before it answered.
var errEnded = errors.New("the process has ended")

// start runs this program again, as a node, in its place of the network if that is not nil. What it logs is appended to
// logFile. ended is called once, when the process has ended without having been told to.
func start(cfg nodeConfig, logFile string, in network, ended func(error)) (_ *process, err error) {
	p := &process{requests: make(chan request), opened: make(chan struct{})}
	p.mu.pending = make(map[uint64]chan response)
	o := child.Options{Log: logFile, OnLine: p.deliver, OnExit: func(err error) {
		if !p.leaving() {
			ended(fmt.Errorf("node %s ended by itself (%v); its log is %s", cfg.ID, err, logFile))
		}
	}}
	if in != nil {
		o.Enter = in[cfg.ID].Enter
	}
	if p.Process, err = child.Start(child.Self(nodeArgument), o); err != nil {
		return nil, err
	}
	p.writer.Go(func() { p.write(cfg) })
	return p, nil
}

// write sends requests until the process has ended.
func (p *process) write(cfg nodeConfig) {
	enc := json.NewEncoder(p.Stdin)
	if enc.Encode(cfg) != nil {
		return
	}
	for {
		select {
		case r := <-p.requests:
			if enc.Encode(r) != nil {
				return
			}
		case <-p.Done:
			return
		}
	}
}

// deliver passes a response to the call that waits for it. What a process wrote before it was killed counts too: a
// response that has left the process has been seen.
func (p *process) deliver(line string) {
	var r response
	if json.Unmarshal([]byte(line), &r) != nil {
		return // The call then fails, because it gets no response.
	}
	if r.ID == 0 {
		close(p.opened)
		return
	}
	p.mu.Lock()
	c := p.mu.pending[r.ID]
	delete(p.mu.pending, r.ID)
	p.mu.Unlock()
	if c != nil {
		c <- r
	}
}

// waitOpen waits until the node has said that it is open.
func (p *process) waitOpen(ctx context.Context) error {
	select {
	case <-p.opened:
		return nil
	case <-p.Done:
		return errEnded
	case <-ctx.Done():
		return ctx.Err()
	}
}

// call asks the node and waits for its answer. It returns errEnded if the process ended first; the call may then have
// taken effect. It relies on the node to honour r.Timeout, and gives it callGrace to do so.
func (p *process) call(r request) (response, error) {
	c := make(chan response, 1)
	p.mu.Lock()
	p.mu.last++
	r.ID = p.mu.last
	p.mu.pending[r.ID] = c
	p.mu.Unlock()
	late := time.NewTimer(r.Timeout + callGrace)
	defer late.Stop()
	select {
	case p.requests <- r:
	case <-p.Done:
		return response{}, errEnded
	case <-late.C:
		return response{}, fmt.Errorf("a %s could not be sent: the node reads no requests", r.Call)
	}
	select {
	case answer := <-c:
		return answer, nil
	case <-p.Done:
		select {
		case answer := <-c: // it came first, and select draws lots
			return answer, nil
		default:
			return response{}, errEnded
		}
	case <-late.C:
		return response{}, fmt.Errorf("a %s did not return %v after its context had ended", r.Call, callGrace)
	}
}

// callGrace is how long after its context's end a call may take to return.
const callGrace = 5 * time.Second

// kill ends the process as a crash would (SIGKILL where there are signals) and returns when it is gone.
func (p *process) kill() {
	p.mu.Lock()
	p.mu.meant = true
	p.mu.Unlock()
	p.Kill()
	p.writer.Wait()
}

// leaving reports whether the driver ends the process, so that calls to it need not be carried out.
func (p *process) leaving() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.meant
}

// stop closes the node in good order.
func (p *process) stop() error {
	p.mu.Lock()
	p.mu.meant = true
	p.mu.Unlock()
	p.Stdin.Close()
	defer p.writer.Wait()
	if err := p.WaitOrKill(stopTimeout); err != nil {
		return fmt.Errorf("closing in good order: %w", err)
	}
	return nil
}

// stopTimeout is more than Close may take by its contract, a few seconds.
const stopTimeout = 15 * time.Second
