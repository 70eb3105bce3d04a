package chubbytest

import "time"

// CutClients stops all messages between node i and the dialled Clients, until Heal.
func (c *Cell) CutClients(i int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.net.Cut(c.seat(i).id, clientHost)
	c.net.Cut(clientHost, c.seat(i).id)
}

// Break makes every operation on the disk of node i fail with err from now on, which stops the node. Restart repairs
// the disk.
func (c *Cell) Break(i int, err error) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.seat(i)
	s.broken = true
	s.fault.Store(&err)
}

// SetFree sets how many bytes are free on the disk of node i, from now on and after each Restart. Writes do not
// change the number. The node looks at it once a second.
func (c *Cell) SetFree(i int, bytes int64) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seat(i).free.Store(bytes)
}

// Partition lets nodes reach only the nodes in their own group. All nodes that are in no group form one more. A new
// Partition replaces the last one, and Heal ends it.
func (c *Cell) Partition(groups ...[]int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	named := make([][]string, len(groups))
	for i, g := range groups {
		for _, node := range g {
			named[i] = append(named[i], c.seat(node).id)
		}
	}
	c.net.Partition(named...)
}

// Cut stops all messages from one node to another, until Heal. Messages in the other direction still arrive.
func (c *Cell) Cut(from, to int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.net.Cut(c.seat(from).id, c.seat(to).id)
}

// Delay makes each message take a time from min to max, from now on. Heal does not end it.
func (c *Cell) Delay(min, max time.Duration) { c.net.Delay(min, max) }

// Heal ends the partition and all cuts.
func (c *Cell) Heal() { c.net.Heal() }

// Pause freezes node i, like a virtual machine that is paused: no message goes in or out, no call to the disk
// returns, the node applies nothing, and its clock and timers stand still. Resume ends it. (Raft's own timers still
// run, but what they begin waits too.)
func (c *Cell) Pause(i int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.seat(i)
	s.clock.pause()
	s.gate.Shut()
}

// Stall freezes node i like Pause, but its clock keeps running, like that of a process that was stopped. Its timers
// fire at Resume.
func (c *Cell) Stall(i int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.seat(i)
	s.clock.hold()
	s.gate.Shut()
}

// StallDisk makes all writes to the disk of node i wait until Resume. The node still answers calls that need no
// write. It does not notice that the disk hangs, because its watchdog sees only writes that have begun; for that use
// [Cell.SlowDisk].
func (c *Cell) StallDisk(i int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seat(i).writes.Shut()
}

// SlowDisk makes each write to the disk of node i take d, from now on and after each Restart. The node's watchdog
// sees these writes: one that takes 10 s stops the node.
func (c *Cell) SlowDisk(i int, d time.Duration) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.seat(i)
	s.disk.Takes.Store(int64(d))
	s.broken = s.broken || s.isTooSlow()
}

// isTooSlow reports whether a write to the seat's disk stops its node.
func (s *seat) isTooSlow() bool { return s.disk.Takes.Load() >= int64(10*time.Second) }

// Resume ends Pause, Stall and StallDisk of node i.
func (c *Cell) Resume(i int) {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.seat(i)
	// The clock first: it is what everything that waits at the gates will look at.
	s.clock.resume()
	s.writes.Open()
	s.gate.Open()
}

// Skew makes the clock of node i run faster than the clock of the test, by ppm millionths, from now on and after each
// Restart. If ppm is negative it runs slower. ppm is -500,000 to 500,000. chubby's promises that depend on clocks
// assume at most 1 %, which is 10,000.
func (c *Cell) Skew(i int, ppm int64) {
	c.tb.Helper()
	if ppm < -500_000 || ppm > 500_000 {
		c.tb.Fatalf("chubbytest: Skew by %d ppm; use -500,000 to 500,000", ppm)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seat(i).clock.skew(ppm)
}
