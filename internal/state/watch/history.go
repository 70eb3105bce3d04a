package watch

import "github.com/chubbygo/chubby/internal/state"

// history is a queue of recent events, stored by value and numbered in order. The oldest are
// dropped first, and their memory is reused. So a reader must copy an event while it holds the
// hub's mutex.
type history struct {
	first, end uint64        // number of the oldest event, and of the next event to be added
	chunks     []*eventChunk // event n is in chunks[n/chunkEvents-first/chunkEvents]
	spare      *eventChunk   // the last chunk that became empty, kept for reuse
}

const chunkEvents = 128

type eventChunk [chunkEvents]state.Event

func (h *history) at(number uint64) *state.Event {
	return &h.chunks[number/chunkEvents-h.first/chunkEvents][number%chunkEvents]
}

// add appends a copy of e to the history and returns its number.
func (h *history) add(e *state.Event) uint64 {
	number := h.end
	if number/chunkEvents-h.first/chunkEvents == uint64(len(h.chunks)) {
		if h.spare == nil {
			h.spare = new(eventChunk)
		}
		h.chunks, h.spare = append(h.chunks, h.spare), nil
	}
	h.end++
	*h.at(number) = *e
	return number
}

// dropOldest removes the oldest event.
func (h *history) dropOldest() {
	*h.at(h.first) = state.Event{} // lets the garbage collector free the event's contents
	h.first++
	if h.first%chunkEvents == 0 {
		h.spare, h.chunks[0] = h.chunks[0], nil
		h.chunks = h.chunks[1:]
	}
}

// clear forgets all events.
func (h *history) clear() { *h = history{first: h.end, end: h.end} }

// topicLog lists the history's numbers of the events that concern one topic. Positions in the log
// count from the creation of the topic.
type topicLog struct {
	first   uint64 // position of numbers[0]
	numbers []uint64
}

func (l *topicLog) end() uint64 { return l.first + uint64(len(l.numbers)) }

func (l *topicLog) at(position uint64) uint64 { return l.numbers[position-l.first] }

func (l *topicLog) add(number uint64) { l.numbers = append(l.numbers, number) }

// dropOldest removes the oldest event.
func (l *topicLog) dropOldest() {
	l.first++
	l.numbers = l.numbers[1:]
	if len(l.numbers) == 0 {
		l.numbers = nil // frees the underlying array
	}
}

// clear forgets all events.
func (l *topicLog) clear() { l.first, l.numbers = l.end(), nil }

// markGap empties the topic's log and skips one position, so that every watch of the topic has
// lagged, even one that had read all events.
func (l *topicLog) markGap() { l.first, l.numbers = l.end()+1, nil }
