package join

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/chubbygo/chubby/internal/storage"
)

// CellID returns the id of a cell. It is the same on all nodes of the cell, and changes with the
// epoch. Members of two releases must compute the same id.
func CellID(cell string, f storage.Founding) [16]byte {
	h := sha256.New()
	writeString := func(s string) {
		var n [8]byte
		binary.LittleEndian.PutUint64(n[:], uint64(len(s)))
		h.Write(n[:])
		h.Write([]byte(s))
	}
	writeString("chubby cell 1")
	writeString(cell)
	var epoch [8]byte
	binary.LittleEndian.PutUint64(epoch[:], f.Epoch)
	h.Write(epoch[:])
	ids := make([]string, len(f.Servers))
	for i, s := range f.Servers {
		ids[i] = string(s.ID)
	}
	slices.Sort(ids)
	for _, id := range ids {
		writeString(id)
	}
	return [16]byte(h.Sum(nil)[:16])
}
