package failures

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// An operator who transfers the Raft leadership whenever the status advises it costs no holder its lock.
func TestAdviceOnSlowDisksKeepsLocks(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("starts several cells")
	}
	const ms, down = time.Millisecond, -1
	for _, test := range []struct {
		name         string
		disks        [3]time.Duration // The Raft leader's disk is the first.
		backlog      int              // large writes on each follower, behind which other calls hang
		wantTransfer bool
	}{
		{"only the Raft leader's disk", [3]time.Duration{300 * ms, 0, 0}, 0, true},
		{"all disks", [3]time.Duration{1500 * ms, 1500 * ms, 1500 * ms}, 0, false},
		{"all disks, and calls hang", [3]time.Duration{1500 * ms, 1500 * ms, 1500 * ms}, 20, false},
		{"one disk while a voter is down", [3]time.Duration{1500 * ms, 0, down}, 0, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startService(t, true)
				leader := s.Cell.Index(s.Cell.Leader())
				holder := s.Cell.Node((leader + 1) % 3)
				lock, err := holder.Lock(s.Context(), "/lock")
				s.Must(err)
				held := lock.Context()
				if test.disks[2] == down {
					s.Kill((leader+2)%3, s.Cell.Stop)
				}
				for i, d := range test.disks {
					s.Cell.SlowDisk((leader+i)%3, max(d, 0))
					defer s.Cell.SlowDisk(i, 0)
				}
				ctx, cancel := context.WithCancel(s.Context())
				var writers sync.WaitGroup
				defer writers.Wait()
				defer cancel()
				for i := range 2 * test.backlog {
					node := s.Cell.Node((leader + 1 + i%2) % 3)
					writers.Go(func() { _, _ = node.Set(ctx, "/b", make([]byte, 100<<10)) }) // It may be cancelled.
				}
				write := func() error {
					ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
					defer cancel()
					_, err := holder.Set(ctx, "/a", nil)
					return err
				}
				for began := time.Now(); time.Since(began) < 30*time.Second; time.Sleep(time.Second) {
					_ = write() // Behind a backlog, the writes time out.
				}

				report := s.status()
				if stalled := strings.Contains(report.Text(), "calls keep timing out"); stalled != (test.backlog > 0) {
					t.Fatalf("the status reports a stall: %t\n%s", stalled, report.Text())
				}
				advised := slices.ContainsFunc(report.Findings, func(f health.Finding) bool {
					return strings.Contains(f.Cure+strings.Join(f.Type, " "), "transfer")
				})
				if advised != test.wantTransfer {
					t.Errorf("a transfer is advised: %t, want %t: %+v", advised, test.wantTransfer, report.Findings)
				}
				if advised {
					s.Must(s.Cell.Node(leader).TransferLeadership(s.Context(), ""))
					s.Must(write())
					began := time.Now()
					if err := write(); err != nil || time.Since(began) >= test.disks[0] {
						t.Errorf("after the transfer, a write takes %v and returns %v", time.Since(began), err)
					}
				}
				if time.Sleep(20 * time.Second); held.Err() != nil {
					t.Errorf("the holder has stopped: %v", context.Cause(held))
				}
			})
		})
	}
}
