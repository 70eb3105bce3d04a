package world

import "time"

const (
	// These bounds keep a world cheap.
	maxWrites       = 200
	maxRounds       = 20
	maxJobBytes     = 1 << 20
	maxPendingBytes = 40 * 64 << 10 // may exceed maxJobBytes if that gives a queue of minBacklog
	minBacklog      = 4 * time.Second

	// maxBacklog bounds what the writes in progress need. Behind a longer queue, a new session would
	// rightly expire before its client learns of it.
	maxBacklog = 20 * time.Second

	entryBytes  = 128 << 10 // see "Large values" in docs/tuning.md
	headerBytes = 100       // what a write needs besides its value

	// A step may take tolerance times its need, plus time for some elections.
	tolerance    = 5
	electionTime = 15 * time.Second
)

// ResendAfter is Linux's shortest retransmission timeout.
const ResendAfter = 200 * time.Millisecond

// Concurrency returns how many of the Writers run.
func (w World) Concurrency() int {
	bytes := maxPendingBytes
	if w.transferTime(bytes/(w.ValueBytes+headerBytes)) < minBacklog {
		bytes = maxJobBytes
	}
	n := 1
	for n < w.Writers && (n+1)*w.ValueBytes <= bytes && w.transferTime(n+1) <= maxBacklog {
		n++
	}
	return n
}

// Writes returns the size of the job: what the hardware allows in Length, but a write for each writer.
func (w World) Writes() int {
	n := max(2, w.Concurrency())
	most := min(maxWrites, maxRounds*w.Concurrency(), maxJobBytes/(w.ValueBytes+headerBytes))
	for n < most && w.Need(n+1) <= w.Length {
		n++
	}
	return n
}

// Need returns how long the links and disks need for some writes, if the worst member leads.
func (w World) Need(writes int) time.Duration {
	rounds := divideUp(writes, w.Concurrency())
	// A remote write through a follower takes two more round trips than its entry.
	return time.Duration(rounds)*2*w.worstRoundTrip() +
		time.Duration(rounds-1)*w.entryTime() + w.transferTime(writes)
}

// transferTime returns what concurrent writes need. On all but fast hardware, the Raft leader has only
// one log entry in flight, so each entry costs a round trip, however wide the links are.
func (w World) transferTime(writes int) time.Duration {
	kbit := w.KbitOf(w.Writer)
	for h := range Host(w.Members) {
		kbit = min(kbit, w.KbitOf(h)/(w.Members-1))
	}
	bytes := w.ValueBytes + headerBytes
	sending := time.Duration(8*writes*bytes) * time.Millisecond / time.Duration(kbit)
	entries := divideUp(writes, max(1, entryBytes/bytes))
	return sending + time.Duration(entries)*w.entryTime()
}

// entryTime returns how long it takes to commit a small log entry.
func (w World) entryTime() time.Duration {
	var flush time.Duration
	for h := range Host(w.Members) {
		flush = max(flush, w.FlushOf(h))
	}
	return w.worstRoundTrip() + 2*flush
}

// worstRoundTrip includes the average wait for a lost packet in either direction.
func (w World) worstRoundTrip() time.Duration {
	return max(w.RoundTrip, w.FarRoundTrip) + 2*ResendAfter*time.Duration(w.LossPerMille)/1000
}

// Limit returns how long one call of a step may take, with its retries.
func (w World) Limit(step Step) time.Duration {
	slack := electionTime
	if w.Regional {
		slack += electionTime
	}
	if w.Fault == Hole { // only timeouts reveal a hole
		slack += 3 * electionTime
	}
	turn := w.Need(w.Concurrency()) // each request may wait for all writes in progress
	switch step {
	case Form, Setup:
		return 2*slack + tolerance*10*w.entryTime()
	case Job, CatchUp:
		return slack + tolerance*w.Need(w.Writes())
	case Lock, Watch: // these make several requests
		return slack + tolerance*2*turn
	default:
		return slack + tolerance*turn
	}
}

func divideUp(a, b int) int { return (a + b - 1) / b }
