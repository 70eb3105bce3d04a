package sim

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// Most fleets with a mirror have tiny pieces, so that the journal's few keys need many. This file only counts what the
// saves do with them, so that a long run fails if it no longer covers one of these events.

var pieceEvents = []string{"piece written", "pieces merged", "lap ended"}

// pieceList has the fields of the stored list that show these events.
type pieceList struct {
	Pieces []uint64
	Ended  time.Time // the last lap
}

// drawPieceBytes returns Hooks.PieceBytes for all replicas. Each piece costs several calls, so a busy fleet has larger ones.
func (f *fleet) drawPieceBytes() int {
	size := pick(f.mirror.rng, 0, 2<<10, 4<<10, 8<<10)
	if f.config.writePace < 200*time.Millisecond {
		size *= 8
	}
	return size
}

// countPieceEvents takes a value that the store has accepted.
func (f *fleet) countPieceEvents(name string, value []byte) {
	if strings.HasPrefix(name, "part") {
		f.countEvent("piece written")
	}
	if name != "changes" {
		return
	}
	z, err := gzip.NewReader(bytes.NewReader(value))
	if err != nil {
		return
	}
	var list pieceList
	if line, _ := bufio.NewReader(z).ReadBytes('\n'); json.Unmarshal(line, &list) != nil {
		return // A small cell has no list.
	}
	old := f.mirror.list.Swap(&list)
	switch {
	case old == nil:
	case list.Ended.After(old.Ended):
		f.countEvent("lap ended")
	case list.Ended.Equal(old.Ended) && slices.ContainsFunc(old.Pieces, func(p uint64) bool { return !slices.Contains(list.Pieces, p) }):
		f.countEvent("pieces merged")
	}
}
