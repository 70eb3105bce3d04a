package state

import "slices"

// answerWindow holds the responses to a session's commands that the client has not acknowledged.
//
// The window is copied in each batch that has commands of its session, and the copies share their
// arrays. New responses are written only beyond the part that a published copy can see. This is
// safe as long as only one writer continues from a copy; see session.clone.
type answerWindow struct {
	acked   uint64   // commands below this sequence have a response that was acknowledged
	answers []answer // responses to the commands from acked on, sorted by sequence number
	bytes   int      // total size of the encoded responses

	shared     int    // answers[:shared] may be seen by readers
	ackedBytes int    // bytes of acknowledged responses that the array still keeps alive
	buffer     []byte // append-only buffer that holds the bytes of small responses
}

// answer is the encoded result of a command, kept to respond to duplicates of that command.
type answer struct {
	seq uint64
	raw []byte
}

// batch identifies the commands between two publishes by its address. It is not empty, so that two
// batches never share an address.
type batch struct{ writer *writer }

// writer identifies a Machine by its address.
type writer struct{ _ byte }

// The limits of an answerWindow are checked before a command is executed, so one response may
// exceed the limit on bytes. The limits never block the lowest unacknowledged command: while it
// waits, no later command can be acknowledged to make room. Waiting Lock commands are kept in the
// lock's queue, not in the window.
const (
	windowMax         = 1024    // most unacknowledged commands of a session
	windowBytesMax    = 1 << 20 // most bytes of unacknowledged responses
	answerBufferBytes = 384     // size of a buffer for small responses; holds about ten

	// ackedBytesMax is how many bytes of acknowledged responses a window may keep alive. If the
	// unacknowledged responses are larger, their size is the limit.
	ackedBytesMax = 4096
)

// clone returns a copy of the session that batch b may change.
func (s *session) clone(b *batch) *session {
	c := *s
	c.batch = b
	c.shared = len(c.answers)
	if s.batch == nil || s.batch.writer != b.writer {
		c.reallocate()
		c.buffer = nil
	}
	return &c
}

func (w *answerWindow) isFull() bool {
	return len(w.answers) >= windowMax || w.bytes >= windowBytesMax
}

func (w *answerWindow) findAnswer(seq uint64) (int, bool) {
	if n := len(w.answers); n == 0 || w.answers[n-1].seq < seq {
		return n, false // fast path: most commands arrive in order
	}
	return slices.BinarySearchFunc(w.answers, seq, func(a answer, seq uint64) int {
		switch {
		case a.seq < seq:
			return -1
		case a.seq > seq:
			return 1
		}
		return 0
	})
}

// acknowledge drops the responses below seq. A seq that is not above the previous one has no
// effect.
func (w *answerWindow) acknowledge(seq uint64) {
	if seq <= w.acked {
		return
	}
	w.acked = seq
	n, _ := w.findAnswer(seq)
	for _, a := range w.answers[:n] {
		w.bytes -= len(a.raw)
		w.ackedBytes += len(a.raw)
	}
	w.answers, w.shared = w.answers[n:], max(0, w.shared-n)
	if w.ackedBytes > max(ackedBytesMax, w.bytes) {
		w.reallocate()
	}
}

// remember stores a copy of the encoded response to the command seq, replacing any earlier
// response.
func (w *answerWindow) remember(seq uint64, result []byte) {
	if seq < w.acked {
		return
	}
	a := answer{seq, w.copyResult(result)}
	w.bytes += len(a.raw)
	i, ok := w.findAnswer(seq)
	if i < w.shared || !ok && len(w.answers) == cap(w.answers) {
		w.reallocate()
	}
	if ok {
		w.bytes -= len(w.answers[i].raw)
		w.answers[i] = a
	} else {
		w.answers = slices.Insert(w.answers, i, a)
	}
}

// reallocate copies the responses into a new, larger array that no reader shares.
func (w *answerWindow) reallocate() {
	w.answers = append(make([]answer, 0, 2*len(w.answers)+4), w.answers...)
	w.shared, w.ackedBytes = 0, 0
}

// copyResult returns a copy of result. Small results share a buffer, which saves allocations.
func (w *answerWindow) copyResult(result []byte) []byte {
	if len(result) > answerBufferBytes/4 {
		return slices.Clone(result)
	}
	at := len(w.buffer)
	if at+len(result) > cap(w.buffer) {
		w.buffer, at = make([]byte, 0, answerBufferBytes), 0
	}
	w.buffer = append(w.buffer, result...)
	return w.buffer[at:len(w.buffer):len(w.buffer)]
}
