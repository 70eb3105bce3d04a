package state

import (
	"encoding/binary"
	"fmt"
)

const markBytes = 16

// AppendMarks encodes marks for ParseMarks.
func AppendMarks(b []byte, list []Mark) []byte {
	for _, m := range list {
		b = binary.LittleEndian.AppendUint64(b, m.Index)
		b = binary.LittleEndian.AppendUint64(b, m.Hash)
	}
	return b
}

// ParseMarks decodes the output of AppendMarks.
func ParseMarks(b []byte) ([]Mark, error) {
	if len(b)%markBytes != 0 {
		return nil, fmt.Errorf("marks of %d bytes", len(b))
	}
	list := make([]Mark, len(b)/markBytes)
	for i := range list {
		at := b[i*markBytes:]
		list[i] = Mark{Index: binary.LittleEndian.Uint64(at), Hash: binary.LittleEndian.Uint64(at[8:])}
	}
	return list, nil
}
