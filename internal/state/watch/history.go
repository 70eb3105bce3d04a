package watch

import "github.com/chubbygo/chubby/internal/state"

// history is events in their order, by value. They are numbered as they come; the oldest go first, and their room is used
// again. So whoever takes an event takes a copy, under the hub's lock.
type history struct {
	first, end uint64  // numbers of the oldest event, and of the next
	rooms      []*room // number n is in rooms[n/roomEvents-first/roomEvents]
	spare      *room   // the one that became empty last
}

const roomEvents = 128

type room [roomEvents]state.Event

func (h *history) at(number uint64) *state.Event {
	return &h.rooms[number/roomEvents-h.first/roomEvents][number%roomEvents]
}

// add takes a copy of an event in and gives its number.
func (h *history) add(e *state.Event) uint64 {
	number := h.end
	if number/roomEvents-h.first/roomEvents == uint64(len(h.rooms)) {
		if h.spare == nil {
			h.spare = new(room)
		}
		h.rooms, h.spare = append(h.rooms, h.spare), nil
	}
	h.end++
	*h.at(number) = *e
	return number
}

// drop forgets the oldest event.
func (h *history) drop() {
	*h.at(h.first) = state.Event{} // what it refers to need not stay
	if h.first++; h.first%roomEvents == 0 {
		h.spare, h.rooms[0] = h.rooms[0], nil
		h.rooms = h.rooms[1:]
	}
}

// clear forgets all events.
func (h *history) clear() { *h = history{first: h.end, end: h.end} }

// from appends to buf the events of one revision, that of the event with number next, and gives the number after them.
func (h *history) from(next uint64, buf []state.Event) ([]state.Event, uint64) {
	for revision := h.at(next).Revision; next < h.end && h.at(next).Revision == revision; next++ {
		buf = append(buf, *h.at(next))
	}
	return buf, next
}

// of is from for the events of a topic, in whose log next is a place.
func (h *history) of(log *places, next uint64, buf []state.Event) ([]state.Event, uint64) {
	rest := log.numbers[next-log.first:]
	revision := h.at(rest[0]).Revision
	for _, number := range rest {
		e := h.at(number)
		if e.Revision != revision {
			break
		}
		buf = append(buf, *e)
		next++
	}
	return buf, next
}

// places is where the events of a topic are in the history. They are numbered for themselves as they come.
type places struct {
	first   uint64 // number of numbers[0]
	numbers []uint64
}

func (l *places) end() uint64 { return l.first + uint64(len(l.numbers)) }

func (l *places) add(number uint64) { l.numbers = append(l.numbers, number) }

// drop forgets the oldest event.
func (l *places) drop() {
	l.first++
	if l.numbers = l.numbers[1:]; len(l.numbers) == 0 {
		l.numbers = nil // the array behind it
	}
}

// clear forgets all events.
func (l *places) clear() { l.first, l.numbers = l.end(), nil }

// miss forgets all events and one that never came, so that whoever has taken everything has lagged too.
func (l *places) miss() { l.first, l.numbers = l.end()+1, nil }
