//go:build unix

package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// probe stands for the application in a member's process. It holds a lock, and times a small write
// ten times a second.
type probe struct {
	node    *chubby.Node
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		report probeReport
		err    error // of a failed write
	}
}

// probeReport is what a probe has seen since it was last read.
type probeReport struct {
	lostLocks     int
	slowestWrite  time.Duration
	term          uint64
	peakMegabytes int // of resident memory
}

// String returns the response to the driver.
func (r probeReport) String() string {
	return fmt.Sprint(r.lostLocks, int64(r.slowestWrite), r.term, r.peakMegabytes)
}

// start runs the probe until ctx ends.
func (p *probe) start(ctx context.Context, id string) {
	p.running.Go(func() {
		_ = p.node.RunLeader(ctx, "/leader/"+id, nil, func(ctx context.Context, _ *chubby.Leadership) error {
			<-ctx.Done()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.mu.report.lostLocks++
			return nil
		})
	})
	p.running.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			_, err := p.node.Set(ctx, "/probe/"+id, nil)
			p.mu.Lock()
			p.mu.report.slowestWrite = max(p.mu.report.slowestWrite, time.Since(began))
			if err != nil {
				p.mu.err = err
			}
			p.mu.Unlock()
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// takeReport returns the report, and begins a new one.
func (p *probe) takeReport() (probeReport, error) {
	p.mu.Lock()
	report, err := p.mu.report, p.mu.err
	p.mu.report = probeReport{}
	p.mu.Unlock()
	if err != nil {
		return report, err
	}
	report.term = p.node.Status().Term
	report.peakMegabytes, err = takePeakMegabytes()
	return report, err
}

// takePeakMegabytes returns the peak of this process's resident memory, and resets it. It needs Linux.
func takePeakMegabytes() (int, error) {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0, err
	}
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	var kilobytes int
	if _, err := fmt.Sscan(peak, &kilobytes); err != nil {
		return 0, err
	}
	return kilobytes >> 10, os.WriteFile("/proc/self/clear_refs", []byte("5"), 0)
}
