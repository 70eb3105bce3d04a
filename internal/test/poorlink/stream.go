package poorlink

import (
	"sync"
	"time"
)

const (
	packetBytes     = 1400      // the data of a full packet
	headerBytes     = 52        // of IP and TCP
	sendBufferBytes = 128 << 10 // written, and not yet in the uplink's queue
	windowBytes     = 4 << 20   // written, and not yet read

	// Packets travel in segments, to save timers. These limits keep the turns of a host's streams short.
	segmentBytes      = 32 << 10
	segmentsPerSecond = 250

	// retransmitAfter is what Linux adds to the round trip before it sends a packet again.
	retransmitAfter = 200 * time.Millisecond
)

// segment is a run of packets that arrive together, but not before the segments ahead of them.
type segment struct {
	data []byte
	due  time.Time
}

// stream is one direction of a connection. Except for update, its methods need Net.mu held.
type stream struct {
	net      *Net
	from, to Host
	changed  *sync.Cond // wakes the reader and the writer

	unsent   []byte
	inFlight []segment
	unread   int  // the bytes of unsent and inFlight
	paused   bool // until the uplink's queue has room
	reset    bool // by Net.Reset

	// These are zero while that end is open, and then say when the other end learns of the close.
	writerClosed, readerClosed time.Time

	readDeadline, writeDeadline time.Time
}

func newStream(from, to Host) *stream {
	return &stream{net: from.net, from: from, to: to, changed: sync.NewCond(&from.net.mu)}
}

func (s *stream) isDown() bool { return s.from.uplink.Down || s.to.uplink.Down }

// canSend reports whether the stream has data that may enter the uplink's queue.
func (s *stream) canSend() bool {
	if s.paused || s.reset || s.isDown() || hasPassed(s.readerClosed) {
		return false
	}
	if s.from.uplink.MTUHole && len(s.unsent) > packetBytes {
		return false
	}
	return len(s.unsent) > 0
}

// send moves data into the uplink's queue until that is full, and wakes the reader and the writer.
func (s *stream) send() {
	link := s.from.uplink
	for s.canSend() {
		s.sendSegment()
		if excess := link.backlog() - link.Queue; excess > 0 {
			s.paused = true
			time.AfterFunc(excess, func() { s.update(s.resume) })
		}
	}
	s.changed.Broadcast()
}

func (s *stream) resume() {
	s.paused = false
	s.send()
}

// sendSegment queues one segment, and decides when it arrives.
func (s *stream) sendSegment() {
	link, roundTrip := s.from.uplink, s.net.roundTrip(s.from, s.to)
	size := min(len(s.unsent), segmentBytes)
	if link.Rate > 0 {
		size = min(size, int(link.Rate/8/segmentsPerSecond)+packetBytes)
	}
	packets := (size + packetBytes - 1) / packetBytes
	link.emptyAt = time.Now().Add(link.backlog() + link.Rate.TimeFor(size+packets*headerBytes))
	due := link.emptyAt.Add(roundTrip / 2)
	if link.Jitter > 0 {
		due = due.Add(time.Duration(s.net.random.Int64N(int64(link.Jitter))))
	}

	// A later packet reveals a loss within a round trip. Only a timeout reveals the loss of the last one.
	repaired := due.Add(roundTrip)
	if last := len(s.inFlight) - 1; last >= 0 && s.inFlight[last].due.After(repaired) {
		s.inFlight[last].due = repaired
	}
	if link.loseNext || s.net.drawLoss(link, 1) {
		due = repaired.Add(retransmitAfter)
	} else if s.net.drawLoss(link, packets-1) {
		due = repaired
	}
	link.loseNext = false

	s.inFlight = append(s.inFlight, segment{data: s.unsent[:size], due: due})
	s.unsent = s.unsent[size:]
	s.net.bytesSent += int64(size)
}

// receive moves the data that has arrived into p, and returns its length.
func (s *stream) receive(p []byte) (n int) {
	for n < len(p) && len(s.inFlight) > 0 && hasPassed(s.inFlight[0].due) {
		first := &s.inFlight[0]
		copied := copy(p[n:], first.data)
		n += copied
		first.data = first.data[copied:]
		if len(first.data) == 0 {
			s.inFlight = s.inFlight[1:]
		}
	}
	s.unread -= n
	s.changed.Broadcast()
	return n
}

// update runs change with Net.mu held, and wakes the reader and the writer.
func (s *stream) update(change func()) {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// wait returns after a change, or at the first of the moments that lie in the future.
func (s *stream) wait(moments ...time.Time) {
	var first time.Time
	for _, at := range moments {
		if at.After(time.Now()) && (first.IsZero() || at.Before(first)) {
			first = at
		}
	}
	if !first.IsZero() {
		timer := time.AfterFunc(time.Until(first), func() { s.update(func() {}) })
		defer timer.Stop()
	}
	s.changed.Wait()
}

// hasPassed reports whether t is set, and not in the future.
func hasPassed(t time.Time) bool { return !t.IsZero() && !t.After(time.Now()) }
