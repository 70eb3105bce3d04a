package celltest

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Without a quorum, Client.Close keeps its time limit beside unfinished calls of Session.Close.
func TestClosingSessionsKeepTimeLimitOfClose(t *testing.T) {
	t.Parallel()
	for who, limit := range map[string]time.Duration{"remote": 2 * time.Second, "node": 7 * time.Second} {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			c := cell.Leader().Client
			if who == "remote" {
				c = cell.Dial()
			}
			o := chubby.SessionOptions{Lease: time.Minute}
			givenUp, waiting := mustOpenSessionWith(t, c, o), mustOpenSessionWith(t, c, o)
			mustOpenSessionWith(t, c, o)
			cell.Partition([]int{0}, []int{1}, []int{2})
			began := time.Now()
			_ = givenUp.Close(within(t, 0))
			var wg sync.WaitGroup
			wg.Go(func() { _ = waiting.Close(t.Context()) })
			synctest.Wait()
			_ = c.Close()
			wg.Wait()
			if took := time.Since(began); took > limit {
				t.Errorf("%s: Close took %v, want at most %v", who, took, limit)
			}
		})
	}
}

// A client whose session has expired in an outage closes at once.
func TestClosingExpiredSessionDoesNotWait(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		s := mustOpenSessionWith(t, c, chubby.SessionOptions{Grace: -1})
		cell.CutClients(0)
		<-s.Done()
		began := time.Now()
		_ = s.Close(t.Context())
		_ = c.Close()
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Errorf("Close took %v", took)
		}
	})
}

// A session that has expired only in its client keeps its LockDelay when that client closes.
func TestClosingExpiredSessionKeepsLockDelay(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		const delay = 10 * time.Second
		c := cell.Dial()
		s := mustOpenSessionWith(t, c, chubby.SessionOptions{Grace: -1})
		mustLock(t, s, "/job", chubby.LockDelay(delay))
		if _, err := s.Create(t.Context(), "/alive", nil, chubby.CreateOptions{Ephemeral: true}); err != nil {
			t.Fatal(err)
		}
		cell.Partition([]int{0}, []int{1}, []int{2})
		<-s.Done()
		lost := time.Now()
		cell.Heal()
		if _, err := c.Stat(within(t, time.Minute), "/"); err != nil {
			t.Fatal(err)
		}
		_ = s.Close(t.Context())
		_ = c.Close()
		mustLock(t, cell.Leader(), "/job")
		if took := time.Since(lost); took < delay {
			t.Errorf("the lock moved after %v, want at least %v", took, delay)
		}
	})
}

// NewSession takes one round trip while another session of its client is being closed.
func TestClosingSessionDelaysNoOpening(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		const roundTrip = 100 * time.Millisecond
		c := cell.Dial()
		s := mustOpenSessionWith(t, c, chubby.SessionOptions{})
		cell.Delay(roundTrip/2, roundTrip/2)
		go s.Close(t.Context())
		synctest.Wait()
		began := time.Now()
		mustOpenSessionWith(t, c, chubby.SessionOptions{})
		if took := time.Since(began); took >= 2*roundTrip {
			t.Errorf("NewSession took %v, want about %v", took, roundTrip)
		}
	})
}
