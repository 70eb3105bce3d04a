package member

import "time"

// Between regions, small entries overlap, so that a command need not wait for the entry before it.
// "Overlapping entries" in argument.go gives the reasons and the bounds.

// overlapGapMin limits overlapping entries to 500 flushes a second, and to round trips from 8 ms on.
const overlapGapMin = 2 * time.Millisecond

// overlap spaces the entries. proposer.mu guards it.
type overlap struct {
	cost   time.Duration // a moving average of the time for which an entry occupies links and disks
	gap    time.Duration // the time from one entry to the next; 0 if they must not overlap
	gapEnd time.Time     // when the gap after the newest entry ends
}

// chooseGap decides whether entries overlap, after one that took so long. cost is the part that links
// or a disk took, and distance is the round trip to the farthest member.
func (o *overlap) chooseGap(took, cost, distance time.Duration) {
	o.cost += (min(cost, took) - o.cost) / 8
	o.gap = max(2*o.cost, took/entriesInFlight, overlapGapMin)
	if o.gap > min(took, distance)/4 {
		o.gap = 0
	}
}

// startGap is called when an entry leaves, and wakes a worker when the next one may follow. The caller
// holds p.mu.
func (p *proposer) startGap() {
	if o := &p.mu.overlap; o.gap > 0 {
		o.gapEnd = time.Now().Add(o.gap)
		time.AfterFunc(o.gap, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.wakeWorker()
		})
	}
}

// mayOverlap reports whether an entry may join those in flight. All commands that wait or are in flight
// must fit into one entry together. The log must be synced, because the cost of a flush that has become
// slow is known only when it ends. The caller holds p.mu.
func (p *proposer) mayOverlap() bool {
	o := &p.mu.overlap
	return o.gap > 0 && p.mu.entriesPending < entriesInFlight && !time.Now().Before(o.gapEnd) &&
		p.mu.bytes <= batchBytes && p.mu.commands <= batchCommands && p.node.store.IsSynced()
}
