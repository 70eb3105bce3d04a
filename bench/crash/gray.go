//go:build linux

package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

const (
	// grayTimeout is several times what any case needs, so that a busy machine passes. Tests in
	// virtual time check how soon the cell reacts.
	grayTimeout = 2 * time.Minute
	// steadyTime is how long a case runs in which nothing should happen. It is longer than a lease,
	// and than the status needs to report failing calls.
	steadyTime = 20 * time.Second
)

// These match the output of "chubby status". stalled accepts a member without a log too, because on
// a busy machine an election can turn the faulty Raft leader into a follower.
var (
	healthy  = regexp.MustCompile(`^HEALTHY`)
	degraded = regexp.MustCompile(`^DEGRADED`)
	stalled  = regexp.MustCompile(`(?s)^DEGRADED.*(calls keep timing out|no log entries)`)
)

// grayCell is a cell under a light load, in which each role has its own machine.
type grayCell struct {
	*lab
	members                      []*process
	raftLeader, holder, follower *process // the roles before the fault; holder is the elected process
}

// grayTrials returns the cases in which the network fails partly, the longest first.
func grayTrials() []trial {
	return []trial{
		grayTrial("jumbo-link", func(c *grayCell) {
			dropPackets(c.from(c.holder)+c.to(c.raftLeader)+jumbo, c.from(c.raftLeader)+c.to(c.holder)+jumbo)
			awaitWrites(c.members...)
		}),
		grayTrial("jumbo", func(c *grayCell) {
			dropPackets(c.from(c.raftLeader)+jumbo, c.to(c.raftLeader)+jumbo)
			awaitWrites(c.holder, c.follower) // they need another Raft leader for that
		}),
		grayTrial("mtu-in", func(c *grayCell) {
			dropPackets(c.to(c.raftLeader) + large)
			c.awaitHealth(stalled)
		}),
		grayTrial("loss", func(c *grayCell) {
			dropPackets(c.from(c.raftLeader)+randomTenth, c.to(c.raftLeader)+randomTenth)
			time.Sleep(steadyTime)
			awaitWrites(c.holder, c.follower)
		}),
		grayTrial("cut", func(c *grayCell) {
			dropPackets(c.from(c.holder)+c.to(c.raftLeader), c.from(c.raftLeader)+c.to(c.holder))
			time.Sleep(steadyTime)
			awaitWrites(c.members...)
		}),
		grayTrial("one-way", func(c *grayCell) {
			dropPackets(c.to(c.holder))
			c.nextLeader()
			awaitWrites(c.raftLeader, c.follower)
			c.awaitHealth(degraded)
		}),
		grayTrial("control", func(c *grayCell) {
			for end := time.Now().Add(steadyTime); time.Now().Before(end); time.Sleep(time.Second) {
				if health := c.follower.query(orderHealth).Health; stalled.MatchString(health) {
					fail("a false alarm:\n%s", health)
				}
			}
		}),
	}
}

// grayTrial returns a case that starts a cell and calls inject, which causes a fault and waits for
// the expected reaction. After the repair the cell must recover, with no new leader except those
// that inject has waited for.
func grayTrial(name string, inject func(*grayCell)) trial {
	return trial{name, func(l *lab) string {
		c := startGrayCell(l)
		began := time.Now()
		inject(c)
		dropPackets()
		repaired := time.Now()
		awaitWrites(c.members...)
		c.awaitHealth(healthy)
		if len(l.leaders) > 0 {
			fail("the elected process has lost its lock without need")
		}
		return fmt.Sprintf("as expected after %v, and healthy %v later",
			repaired.Sub(began).Round(time.Second), time.Since(repaired).Round(time.Second))
	}}
}

func startGrayCell(l *lab) *grayCell {
	for _, m := range l.machines {
		check(netns.IP("link set " + m.Link + " mtu 9000"))
		check(m.IP("link set eth0 mtu 9000"))
	}
	members := l.startMembers()
	c := &grayCell{lab: l, members: members, holder: members[0], raftLeader: members[1], follower: members[2]}
	c.holder.sendOrder(orderCampaign)
	l.nextLeader()
	c.follower.sendOrder(orderCampaign)
	awaitStandbys(members, 1)
	c.raftLeader.becomeRaftLeader()
	for _, p := range members {
		p.sendOrder(orderWrite)
	}
	awaitWrites(members...)
	return c
}

// awaitWrites waits until the writes of all these workers have succeeded for twice their timeout,
// so that a write that hangs cannot go unnoticed.
func awaitWrites(workers ...*process) {
	const streak = int64(2 * writeTimeout / writeInterval)
	start := make(map[*process]report) // each worker's counts when its streak began
	poll("writes to succeed", writeInterval, grayTimeout, func() bool {
		done := true
		for _, p := range workers {
			now := p.query(orderStatus)
			if before, ok := start[p]; !ok || now.Failed > before.Failed {
				start[p] = now
			}
			done = done && now.Written-start[p].Written >= streak
		}
		return done
	})
}

// awaitHealth waits until "chubby status", on a machine without a fault, matches want.
func (c *grayCell) awaitHealth(want *regexp.Regexp) {
	for end := time.Now().Add(grayTimeout); ; time.Sleep(time.Second) {
		health := c.follower.query(orderHealth).Health
		if want.MatchString(health) {
			return
		}
		if time.Now().After(end) {
			fail("got the status\n%swant %s", health, want)
		}
	}
}

// These are matches of nftables. A packet must meet all the matches that are joined in one string.
const (
	large       = " meta length gt 1400" // TLS handshakes and large writes
	jumbo       = " meta length gt 3000" // large writes, but no TLS handshakes
	randomTenth = " numgen random mod 10 lt 1"
)

func (c *grayCell) from(p *process) string { return " iifname " + c.machines[p.Machine].Link }
func (c *grayCell) to(p *process) string   { return " oifname " + c.machines[p.Machine].Link }

// dropPackets makes the lab's router drop the packets that meet any of the matches, and no others.
// The senders get no error, as they would from a filter on their own machine.
func dropPackets(matches ...string) {
	rules := "add table ip gray; add chain ip gray fault { type filter hook forward priority 0; }; flush chain ip gray fault"
	for _, match := range matches {
		rules += "; add rule ip gray fault" + match + " drop"
	}
	must(child.Output(exec.Command("nft", rules), nil))
}
