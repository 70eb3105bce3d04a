package watch

import (
	"hash/maphash"

	"github.com/chubbygo/chubby/internal/state"
)

// history is a queue of recent events, stored by value and numbered in order. The oldest are
// dropped first, and their memory is reused. So a reader must copy an event while it holds the
// hub's mutex.
type history struct {
	first, end uint64        // number of the oldest event, and of the next event to be added
	chunks     []*eventChunk // event n is in chunks[n/chunkEvents-first/chunkEvents]
	spare      *eventChunk   // the last chunk that became empty, kept for reuse
}

const chunkEvents = 128

type eventChunk struct {
	events [chunkEvents]state.Event
	paths  pathFilter // the paths of the events, and all directories above them
}

func (h *history) chunkOf(number uint64) *eventChunk {
	return h.chunks[number/chunkEvents-h.first/chunkEvents]
}

func (h *history) at(number uint64) *state.Event {
	return &h.chunkOf(number).events[number%chunkEvents]
}

// skipOtherPaths skips the chunks that have no event at or below path, from the event with this
// number on. It returns the number at which to continue, which is at most last.
func (h *history) skipOtherPaths(number, last uint64, path pathHash) uint64 {
	for number < last && !h.chunkOf(number).paths.mayContain(path) {
		number = min(number-number%chunkEvents+chunkEvents, last)
	}
	return number
}

// add appends a copy of e to the history and returns its number.
func (h *history) add(e *state.Event) uint64 {
	number := h.end
	if number/chunkEvents-h.first/chunkEvents == uint64(len(h.chunks)) {
		if h.spare == nil {
			h.spare = new(eventChunk)
		}
		h.spare.paths = pathFilter{}
		h.chunks, h.spare = append(h.chunks, h.spare), nil
	}
	h.end++
	*h.at(number) = *e
	h.chunkOf(number).paths.addWithParents(e.Path)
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

// pathFilter is a Bloom filter of paths. A chunk with 128 different paths seems to contain one in
// 250 of all other paths. Such a mistake costs only a scan of that chunk.
type pathFilter [64]uint64

// pathHash names the two bits that stand for a path in a pathFilter.
type pathHash [2]uint16

var pathSeed = maphash.MakeSeed()

func hashPath(path string) pathHash {
	const bits = 64 * uint64(len(pathFilter{}))
	sum := maphash.String(pathSeed, path)
	return pathHash{uint16(sum % bits), uint16(sum / bits % bits)}
}

func (f *pathFilter) addWithParents(path string) {
	for ; ; path = Parent(path) {
		for _, bit := range hashPath(path) {
			f[bit/64] |= 1 << (bit % 64)
		}
		if path == "/" {
			return
		}
	}
}

func (f *pathFilter) mayContain(path pathHash) bool {
	return f[path[0]/64]&(1<<(path[0]%64)) != 0 && f[path[1]/64]&(1<<(path[1]%64)) != 0
}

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
