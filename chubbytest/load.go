package chubbytest

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
	"github.com/chubbygo/chubby/internal/base/life"
)

const (
	loadInterval = 200 * time.Millisecond
	// loadBurst is the number of calls after which the load slows down. Otherwise a longer Patience
	// would not help a slow service, because its backlog would grow just as much.
	loadBurst = 300
)

// load is the calls of Service.Load.
type load struct {
	label   stacks.Label
	stop    context.CancelFunc // nil before the first start
	running atomic.Int64       // goroutines, including the one that starts the others
}

// startLoad calls Load until stopLoad.
func (s *simulation) startLoad() {
	if s.service.Load == nil || s.hasFailed() {
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	label := stacks.NewLabel()
	s.load.label, s.load.stop = label, stop
	s.load.spawn(func() {
		for calls, interval := 0, loadInterval; ; calls++ {
			if calls == loadBurst {
				interval = max(interval, s.patience()/10)
			}
			if !life.Sleep(ctx, interval) {
				return
			}
			s.load.spawn(func() { s.callTest("Load", label, s.service.Load) })
		}
	})
}

// awaitUnderFullLoad is await with a load that does not slow down. The load must be stopped before, and
// is stopped afterwards.
func (s *simulation) awaitUnderFullLoad(limit time.Duration, done func() bool) bool {
	const burstTime = loadBurst * loadInterval
	for left := limit; left > 0; left -= burstTime {
		s.startLoad()
		isDone := s.await(min(left, burstTime), done)
		s.stopLoad()
		if isDone {
			return true
		}
	}
	return false
}

func (l *load) spawn(f func()) {
	l.running.Add(1)
	go func() {
		defer l.running.Add(-1)
		f()
	}()
}

// stopLoad starts no more calls of Load.
func (s *simulation) stopLoad() {
	if s.load.stop != nil {
		s.load.stop()
	}
}

// drainLoad stops the load, and waits for the calls that are running.
func (s *simulation) drainLoad() {
	s.stopLoad()
	s.awaitTest("Load", s.load.label, func() bool { return s.load.running.Load() == 0 })
}
