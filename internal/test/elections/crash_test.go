package elections_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// A RunLeader replica that crashes while leading and restarts at once is succeeded by a healthy
// standby, so that a crash loop cannot monopolize the leadership.
func TestStandbySucceedsLeaderThatCrashedAndRestarted(t *testing.T) {
	// The crashing replica has a higher priority than the standby, and restarts before its old lease
	// expires.
	run(t, "", 1, withDir, func(s *stage) {
		s.supervise("crashing", 10*time.Second, 0, false, ordered(1))
		s.on(0, healthy, ordered(0))
		time.Sleep(6 * time.Second) // with -table, begin would wait until after the crash
		s.since = time.Now()
		time.Sleep(20 * time.Second)
		if r := s.measure(""); r.moves != 1 {
			s.Errorf("%d leaders have followed, want 1", r.moves)
		}
		s.wantLeader("n0")
	})
}

// When the application leader crashes and quickly restarts, a replica that was already waiting
// becomes the next application leader.
func TestStandbyTakesOverIfLeaderRestartsDuringLockDelay(t *testing.T) {
	// The restarted replica has the higher Priority, but must not get ahead in the queue.
	run(t, "", 1, withDir, func(s *stage) {
		// LockDelay keeps the lock unavailable after the crash, until the leader has restarted.
		delay := chubby.LockDelay(10 * time.Second)
		s.supervise("crashing", 10*time.Second, 0, true, ordered(1, delay))
		s.on(0, healthy, ordered(0, delay))
		time.Sleep(6 * time.Second) // with -table, begin would wait until after the crash
		s.since = time.Now()
		time.Sleep(9500 * time.Millisecond)
		if list, others, err := s.Cell.Leader().Candidates(s.Context(), path); err != nil || len(list) != 2 || others != 0 {
			s.Errorf("during the lock-delay the candidates are %v and %d others, %v; want two with a priority", list, others, err)
		}
		time.Sleep(5 * time.Second)
		if r := s.measure(""); r.moves != 1 {
			s.Errorf("%d leaders have followed, want 1", r.moves)
		}
		s.wantLeader("n0")
	})
}

// A healthy replica with the highest Priority and the Preempt option takes the application
// leadership back after being restarted.
func TestPreferredReplicaPreemptsAfterEachRestart(t *testing.T) {
	// The replica crashes only twice, because the standbys stop giving way to a crash loop.
	for how, times := range map[string]int{"crash": 2, "update": 5} {
		run(t, how, 1, withDir, func(s *stage) {
			for i := range 2 {
				s.startNamed(fmt.Sprint("standby", i), healthy, ordered(0))
				time.Sleep(time.Second)
			}
			for range times + 1 {
				c := s.Cell.DialWith(func(o *chubby.DialOptions) { o.ReleaseOnCrash = true })
				stop := s.Campaign(c, "preferred", healthy, ordered(1, chubby.Preempt(time.Second)))
				// Wait while the restarted replica counts as a new candidate, and then while the standby
				// that led in its place does.
				time.Sleep(12 * time.Second)
				s.wantLeader("preferred")
				if lines := s.log.with("makes no more room"); len(lines) > 1 {
					s.Errorf("the warnings are %q, want at most that of the stand-in", lines)
				}
				if how == "crash" {
					s.Cell.KillClient(c)
				}
				stop()
				time.Sleep(time.Second)
			}
		})
	}
}
