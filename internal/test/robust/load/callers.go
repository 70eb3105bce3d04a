package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

// callersArgument, as the only argument, makes this program run as the load generator. The callers
// run in a separate process, as real callers run on separate machines. In the nodes' process they
// would take CPU from the nodes and delay heartbeats.
const callersArgument = "be-the-callers"

// work is the instruction that the callers' process reads from standard input. The process responds
// with the peak throughput, waits for a second work as the signal to continue, and responds to that
// with a tally.
type work struct {
	Addrs    []string
	Clients  int
	Callers  int
	Size     int // bytes per write
	Peak     time.Duration
	Times    float64
	Length   time.Duration
	Patience time.Duration
}

// call is the main function of the callers' process.
func call(in io.Reader, out io.Writer) error {
	yield()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	told := make(chan work)
	go func() {
		defer cancel() // the parent process has exited
		for dec := json.NewDecoder(in); ; {
			var w work
			if dec.Decode(&w) != nil {
				return
			}
			told <- w
		}
	}()
	answer := json.NewEncoder(out)
	var w work
	select {
	case w = <-told:
	case <-ctx.Done():
		return ctx.Err()
	}
	var clients []*chubby.Client
	for i := range w.Clients {
		first := i % len(w.Addrs)
		c, err := chubby.Dial(ctx, chubby.DialOptions{Addrs: append(w.Addrs[first:len(w.Addrs):len(w.Addrs)], w.Addrs[:first]...)})
		if err != nil {
			return err
		}
		defer c.Close()
		clients = append(clients, c)
	}
	value := make([]byte, w.Size)
	closedLoop(ctx, clients, w.Callers, value, time.Second) // warm up the cell
	peak := closedLoop(ctx, clients, w.Callers, value, w.Peak)
	if err := answer.Encode(peak); err != nil {
		return err
	}
	select {
	case <-told:
	case <-ctx.Done():
		return ctx.Err()
	}
	return answer.Encode(openLoop(ctx, clients, w.Times*peak, value, w.Length, w.Patience))
}

// callers is the nodes' handle on the callers' process.
type callers struct {
	cmd  *exec.Cmd
	told *json.Encoder
	said *json.Decoder
	in   io.Closer
	work work
}

// startCallers starts the callers' process and returns the peak throughput that it measures. The
// process is killed when ctx is done, and exits by itself when this process exits.
func startCallers(ctx context.Context, w work) (*callers, float64, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, 0, err
	}
	c := &callers{cmd: exec.CommandContext(ctx, self, callersArgument), work: w}
	c.cmd.Stderr = os.Stderr
	in, err := c.cmd.StdinPipe()
	if err != nil {
		return nil, 0, err
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, 0, err
	}
	c.in, c.told, c.said = in, json.NewEncoder(in), json.NewDecoder(out)
	if err := c.cmd.Start(); err != nil {
		return nil, 0, err
	}
	var peak float64
	err = c.told.Encode(w)
	if err == nil {
		err = c.said.Decode(&peak)
	}
	if err == nil && peak == 0 {
		err = errors.New("nothing was written")
	}
	if err != nil {
		return nil, 0, errors.Join(err, c.end())
	}
	return c, peak, nil
}

// overload makes the callers overload the cell, and returns their tally.
func (c *callers) overload() (*tally, error) {
	t := &tally{}
	err := c.told.Encode(c.work)
	if err == nil {
		err = c.said.Decode(t)
	}
	return t, errors.Join(err, c.end())
}

func (c *callers) end() error {
	c.in.Close()
	return c.cmd.Wait()
}

func key(i int) string { return fmt.Sprintf("/load/k%d", i%1000) }

// closedLoop makes each caller write again as soon as its last write returns. It returns the writes
// per second.
func closedLoop(ctx context.Context, clients []*chubby.Client, callers int, value []byte, length time.Duration) float64 {
	ctx, cancel := context.WithTimeout(ctx, length)
	defer cancel()
	var done atomic.Int64
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			for n := i; ctx.Err() == nil; n += callers {
				if _, err := clients[i%len(clients)].Set(ctx, key(n), value); err == nil {
					done.Add(1)
				}
			}
		})
	}
	wg.Wait()
	return float64(done.Load()) / length.Seconds()
}

// tally counts the outcomes of the calls.
type tally struct {
	Offered             int
	Done, Refused, Late times
	Wrong               int    // calls with any other outcome
	Example             string // one such outcome
}

const (
	// outstandingMax limits the calls in flight. Further calls are skipped, so that a cell that
	// rejects nothing cannot exhaust this machine's memory.
	outstandingMax = 100_000
	loopTick       = time.Millisecond
)

// openLoop starts calls at a fixed rate, regardless of how earlier calls fare. No call is retried.
func openLoop(ctx context.Context, clients []*chubby.Client, rate float64, value []byte, length, patience time.Duration) *tally {
	const shards = 64 // shards of the tally, to avoid lock contention between callers
	var parts [shards]struct {
		sync.Mutex
		tally
	}
	var waiting atomic.Int64
	var wg sync.WaitGroup
	begun := time.Now()
	offered := 0
	tick := time.NewTicker(loopTick)
	defer tick.Stop()
	for ctx.Err() == nil {
		elapsed := time.Since(begun)
		if elapsed >= length {
			break
		}
		room := int(outstandingMax - waiting.Load())
		n := min(int(rate*elapsed.Seconds())-offered, room, int(rate/10))
		waiting.Add(int64(n))
		// All calls of this batch share one context, to keep the callers cheaper than the cell. The
		// context expires by itself.
		callCtx, cancel := context.WithTimeout(ctx, patience)
		context.AfterFunc(callCtx, cancel)
		for range n {
			i := offered
			offered++
			wg.Go(func() {
				start := time.Now()
				_, err := clients[i%len(clients)].Set(callCtx, key(i), value)
				took := time.Since(start)
				waiting.Add(-1)
				p := &parts[i%shards]
				p.Lock()
				defer p.Unlock()
				switch {
				case err == nil:
					p.Done.add(took)
				case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
					p.Late.add(took)
				case errors.Is(err, chubby.ErrOverloaded) && !errors.Is(err, chubby.ErrUncertain):
					p.Refused.add(took)
				default:
					p.Wrong++
					p.Example = err.Error()
				}
			})
		}
		<-tick.C
	}
	wg.Wait()
	all := &tally{Offered: offered}
	for i := range parts {
		p := &parts[i]
		all.Done.merge(&p.Done)
		all.Refused.merge(&p.Refused)
		all.Late.merge(&p.Late)
		all.Wrong += p.Wrong
		if p.Example != "" {
			all.Example = p.Example
		}
	}
	return all
}
