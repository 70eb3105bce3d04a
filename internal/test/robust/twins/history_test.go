package twins

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// A subject is the kind of client that holds a lock and writes. Its home is the member that gets its calls.
type subject string

const (
	member       subject = "member"   // the Client of a node
	allAddresses subject = "alladdrs" // a remote client that knows every member
	oneAddress   subject = "oneaddr"  // a remote client behind a load balancer
)

// A fault is what happens to one member.
type fault string

const (
	frozen  fault = "frozen"
	cutOff  fault = "cutoff" // from the other members, but not from remote clients
	crashed fault = "crashed"
)

// A victim is the member that a fault hits. It is never the subject itself.
type victim string

const (
	home        victim = "home" // if the subject is a member: a follower
	raftLeader  victim = "leader"
	leadingHome victim = "both" // only in fresh cells, because a past can move the leadership to the home
)

// A history is a past, a few calm seconds, and then a fault.
type history struct {
	subject subject
	fault   fault
	past    string // the name of one of pasts, or "" for a fresh cell
	victim  victim
	pause   time.Duration // moves the fault between two KeepAlives
}

func (h history) freshTwin(v victim) history {
	h.past, h.victim = "", v
	return h
}

// After uploads, outages or overload, a client survives a fault as it does in a fresh cell.
func TestHistory(t *testing.T) {
	for _, subject := range []subject{member, allAddresses, oneAddress} {
		for _, fault := range []fault{frozen, cutOff, crashed} {
			if histories := chooseHistories(subject, fault); len(histories) > 0 {
				t.Run(fmt.Sprint(subject, "-", fault), func(t *testing.T) { judgeHistories(t, histories) })
			}
		}
	}
}

func chooseHistories(s subject, f fault) (histories []history) {
	if *seedsFlag == 0 {
		for _, h := range fixedHistories {
			if h.subject == s && h.fault == f {
				histories = append(histories, h)
			}
		}
		return histories
	}
	for _, past := range pasts {
		histories = append(histories, drawEach(fmt.Sprint(s, f, past.name), func(random *rand.Rand) history {
			pause := time.Duration(random.Int64N(lease.Milliseconds()/3)) * time.Millisecond
			return history{s, f, past.name, []victim{home, raftLeader}[random.IntN(2)], pause}
		})...)
	}
	return histories
}

// judgeHistories compares histories that have the same subject and fault with the worst of several
// fresh cells, because the time of a failover varies widely by chance.
func judgeHistories(t *testing.T, histories []history) {
	var usual survival
	for _, v := range []victim{home, raftLeader, leadingHome} {
		usual = usual.orWorse(playHistory(t, histories[0].freshTwin(v)))
	}
	for _, h := range histories {
		fresh := usual
		judge(t, fmt.Sprint(h.past, "-", h.victim, "-", h.pause), func(t *testing.T, first bool) error {
			if !first {
				fresh = fresh.orWorse(playHistory(t, h.freshTwin(h.victim)))
			}
			if fresh.write >= maxWrite { // Any past would pass.
				return fmt.Errorf("in a fresh cell, %v", fresh)
			}
			used := playHistory(t, h)
			limit := fresh.write*3/2 + 3*time.Second + findPast(h.past).allowance
			if used.write > limit || used.holderStopped && !fresh.holderStopped {
				return fmt.Errorf("%v; in fresh cells, at worst: %v", used, fresh)
			}
			return nil
		})
	}
}

// A survival is how the subject has come through a fault.
type survival struct {
	write         time.Duration // from the fault until a write has succeeded
	holderStopped bool          // the context of its lock has ended
}

func (s survival) orWorse(other survival) survival {
	return survival{max(s.write, other.write), s.holderStopped || other.holderStopped}
}

func (s survival) String() string {
	return fmt.Sprintf("a write took %.1f s, holderStopped=%v", s.write.Seconds(), s.holderStopped)
}

func playHistory(t *testing.T, h history) (s survival) {
	synctest.Test(t, func(t *testing.T) {
		c := startUsedCell(t, h)
		c.lock("/before") // so that the subject has a session during the past
		if h.past != "" {
			findPast(h.past).apply(c)
		}
		time.Sleep(5 * time.Second)
		held := c.lock(heldLock).Context()
		time.Sleep(time.Second + h.pause)

		switch i := c.findVictim(h); h.fault {
		case frozen:
			c.Stall(i)
			defer c.Resume(i)
		case cutOff:
			c.Partition([]int{i})
			defer c.Heal()
		case crashed:
			c.Crash(i)
		}
		s.write = c.timeWrite()
		time.Sleep(lease + time.Second - s.write)
		s.holderStopped = held.Err() != nil
		t.Logf("past %q, victim %s: %v", h.past, h.victim, s)
	})
	return s
}

func (c *usedCell) findVictim(h history) int {
	leader := c.leader()
	switch {
	case h.subject != member && h.victim != raftLeader:
		return int(c.home.Load())
	case h.subject != member, h.victim == raftLeader && leader != nearest:
		return leader
	case leader == 2:
		return 0
	}
	return 2
}

const maxWrite = time.Minute

// timeWrite returns how long the subject needs for one write with its retries, up to maxWrite.
func (c *usedCell) timeWrite() time.Duration {
	began := time.Now()
	ctx, cancel := context.WithTimeout(c.t.Context(), maxWrite)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		if _, err := c.subject.Set(ctx, "/after", nil); err == nil {
			break
		}
	}
	return time.Since(began)
}
