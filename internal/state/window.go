package state

import "slices"

// answerWindow is the answers that a session has not acknowledged.
//
// It is copied in each batch that a session has commands in, and the copies share their memory: what is written is written
// behind all that a published copy can see. That holds as long as only one writer goes on from a copy, see session.clone.
type answerWindow struct {
	acked   uint64   // commands below this sequence have been answered and acknowledged
	answers []answer // to commands from acked on, by sequence
	bytes   int      // of these answers

	shared int    // answers[:shared] may be seen by readers
	dead   int    // bytes of answers that were acknowledged, and that the array of answers still refers to
	room   []byte // where small answers are; what has been written there stays
}

// answer is the encoded result of a command, kept for further copies of it.
type answer struct {
	seq uint64
	raw []byte
}

// batch is the identity of the commands between two publishes. It has a size so that no two have the same address.
type batch struct{ writer *writer }

// writer is the identity of a Machine.
type writer struct{ _ byte }

// Both bounds of a window are checked before a command is executed, so the bytes can exceed theirs by the answer of one
// command. They do not hold up the lowest command that is not acknowledged: while it waits, nothing above it can be
// acknowledged and make room. Waiting Lock commands have their places in the queue, not here.
const (
	windowMax      = 1024    // unacknowledged commands
	windowBytesMax = 1 << 20 // bytes of encoded results
	roomBytes      = 384     // of some ten answers
	deadMax        = 4096    // bytes of acknowledged answers that may stay in memory, if the others are fewer
)

// clone gives the session for changes in a batch.
func (s *session) clone(b *batch) *session {
	c := *s
	c.batch = b
	if c.shared = len(c.answers); s.batch == nil || s.batch.writer != b.writer {
		c.move()
		c.room = nil
	}
	return &c
}

func (w *answerWindow) full() bool {
	return len(w.answers) >= windowMax || w.bytes >= windowBytesMax
}

func (w *answerWindow) search(seq uint64) (int, bool) {
	if n := len(w.answers); n == 0 || w.answers[n-1].seq < seq {
		return n, false // most come in order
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

// acknowledge forgets the answers below seq, which only grows.
func (w *answerWindow) acknowledge(seq uint64) {
	if seq <= w.acked {
		return
	}
	w.acked = seq
	n, _ := w.search(seq)
	for _, a := range w.answers[:n] {
		w.bytes -= len(a.raw)
		w.dead += len(a.raw)
	}
	w.answers, w.shared = w.answers[n:], max(0, w.shared-n)
	if w.dead > max(deadMax, w.bytes) {
		w.move()
	}
}

// remember keeps a copy of the encoded answer to seq, in place of an earlier one.
func (w *answerWindow) remember(seq uint64, result []byte) {
	if seq < w.acked {
		return
	}
	a := answer{seq, w.keep(result)}
	w.bytes += len(a.raw)
	i, ok := w.search(seq)
	if i < w.shared || !ok && len(w.answers) == cap(w.answers) {
		w.move()
	}
	if ok {
		w.bytes -= len(w.answers[i].raw)
		w.answers[i] = a
	} else {
		w.answers = slices.Insert(w.answers, i, a)
	}
}

// move gives the answers an array that no reader has, with room for more.
func (w *answerWindow) move() {
	w.answers = append(make([]answer, 0, 2*len(w.answers)+4), w.answers...)
	w.shared, w.dead = 0, 0
}

func (w *answerWindow) keep(result []byte) []byte {
	if len(result) > roomBytes/4 {
		return slices.Clone(result)
	}
	at := len(w.room)
	if at+len(result) > cap(w.room) {
		w.room, at = make([]byte, 0, roomBytes), 0
	}
	w.room = append(w.room, result...)
	return w.room[at:len(w.room):len(w.room)]
}
