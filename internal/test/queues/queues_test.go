package queues

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// queue is a row of the table.
type queue struct {
	name string
	// open returns the call under test, made through client. The client's node is never crashed.
	open func(t *testing.T, cell *chubbytest.Cell, client *chubby.Client) call
	// callers is the number of concurrent calls with which the queue reaches its highest rate.
	callers int
	// work is how long a call keeps its turn.
	work time.Duration
	// options may change the options of the nodes.
	options func(*chubby.Options)
}

var queues = []queue{
	// Writes share a batch, so in virtual time only the limit on pending writes bounds their rate.
	{name: "Set", open: openSet, callers: 8, options: func(o *chubby.Options) { o.Limits.PendingCommands = 8 }},
	{name: "Lock", open: openLock, callers: 4, work: 10 * time.Millisecond},
	{name: "RLock", open: openRLock, callers: 8, work: 50 * time.Millisecond},
	{name: "Semaphore", open: openSemaphore, callers: permits, work: 400 * time.Millisecond},
	{name: "ToLeader", open: openToLeader, callers: 2 * handlerSlots, work: 100 * time.Millisecond},
	{name: "sqlfence.Do", open: openSQLFence, callers: 8, work: 10 * time.Millisecond},
}

// A disturbance returns when it has ended.
var disturbances = []struct {
	name string
	run  func(t *testing.T, cell *chubbytest.Cell, q queue, l *load)
}{
	{"burst", startBurst},
	{"slow holder", holdTurns},
	{"new Raft leader", crashRaftLeader},
}

// startBurst starts as many calls within a second as the queue can serve within three deadlines.
func startBurst(t *testing.T, _ *chubbytest.Cell, _ queue, l *load) {
	calls := int(2 * l.rate * 3 * deadline.Seconds())
	for range calls {
		l.start(t, new(tally))
		time.Sleep(time.Second / time.Duration(calls))
	}
}

// holdTurns keeps all turns for two deadlines. A call without work holds its turn while the disks
// write, so for such a queue the disks stall.
func holdTurns(t *testing.T, cell *chubbytest.Cell, q queue, l *load) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*deadline)
	defer cancel()
	if q.work == 0 {
		for i := range cell.Nodes() {
			cell.StallDisk(i)
			defer cell.Resume(i)
		}
		<-ctx.Done()
		return
	}
	var holders sync.WaitGroup
	for range q.callers {
		holders.Go(func() {
			// The error does not matter: a call that meets no free turn only adds to the queue.
			_ = l.do(ctx, func(context.Context) error {
				<-ctx.Done()
				return nil
			})
		})
	}
	holders.Wait()
}

func crashRaftLeader(_ *testing.T, cell *chubbytest.Cell, _ queue, _ *load) {
	cell.Crash(cell.Index(cell.Leader()))
	cell.Leader()
}

// Calls with deadlines arrive at half the rate that a queue can sustain, and ten seconds after a
// disturbance has ended, 99 % of them succeed again.
func TestEveryQueueRecovers(t *testing.T) {
	for i, q := range queues {
		for j, side := range []string{"member", "remote client"} {
			for k, disturbance := range disturbances {
				// By default, each queue meets one disturbance on one side.
				if !slow.Enabled() && (j != i%2 || k != i%len(disturbances)) {
					continue
				}
				t.Run(q.name+"/"+side+"/"+disturbance.name, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						cell, client := newCell(t, q, side == "member")
						do := q.open(t, cell, client)
						must(t, do(t.Context(), workFor(0))) // opens the session and the connections
						l := &load{do: do, work: q.work, rate: measureRate(t, do, q.callers, q.work) / 2}
						defer l.calls.Wait()

						before := l.runFor(t, deadline)
						l.runFor(t, deadline) // so that the disturbance hits none of the counted calls
						l.runDuring(t, func() { disturbance.run(t, cell, q, l) })
						l.runFor(t, 10*time.Second)
						after := l.runFor(t, 2*deadline)
						l.calls.Wait()

						t.Logf("%.0f calls a second", l.rate)
						wantSuccess(t, "before the disturbance", before)
						wantSuccess(t, "ten seconds after the disturbance", after)
					})
				})
			}
		}
	}
}

// newCell returns a cell and a client of it, which is a follower or a remote client of
// one. The network is slow, so that few calls saturate a queue and the test needs little CPU.
func newCell(t *testing.T, q queue, member bool) (*chubbytest.Cell, *chubby.Client) {
	cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) {
		o.HeartbeatTimeout = time.Second
		if q.options != nil {
			q.options(o)
		}
	})
	client := cell.Node(follower(cell)).Client
	if !member {
		// A client of the Raft leader would be faster before that leader's crash than after it.
		cell.CutClients(cell.Index(cell.Leader()))
		client = cell.Dial()
		cell.Heal()
	}
	cell.Delay(10*time.Millisecond, 15*time.Millisecond)
	return cell, client
}

// follower returns the node after the Raft leader.
func follower(cell *chubbytest.Cell) int { return (cell.Index(cell.Leader()) + 1) % 3 }

func wantSuccess(t *testing.T, when string, count *tally) {
	t.Helper()
	begun, failed := count.begun.Load(), count.failed.Load()
	if begun == 0 {
		t.Errorf("%s, no call began", when)
	}
	if failed*100 > begun {
		t.Errorf("%s, %d of %d calls failed, the last with: %v", when, failed, begun, *count.lastErr.Load())
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
