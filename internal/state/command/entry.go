package command

import (
	"fmt"

	"github.com/chubbygo/chubby/internal/base/codec"
)

// LogEntry is the contents of one entry of the log: commands that were proposed together, and who proposed them.
// It is encoded as the version byte, a header, and each command with its length.
type LogEntry struct {
	Origin uint64 // random id of the proposing process
	Number uint64 // the proposing process's count of its entries
	N      int    // commands in the entry

	rest []byte
	left int
}

// AppendEntryHeader begins an entry of n commands, at most [EntryMax]; exactly n calls of [AppendEntryCommand] follow.
func AppendEntryHeader(dst []byte, origin, number uint64, n int) []byte {
	c := codec.Encoder(append(dst, Version), codec.Compact)
	e := LogEntry{Origin: origin, Number: number, N: n}
	e.layoutHeader(&c)
	return c.Encoded()
}

func (e *LogEntry) layoutHeader(c *codec.Coder) {
	n := c.U64(&e.Origin).Uvarint(&e.Number).Len(e.N, 1)
	if c.Decodes {
		e.N = n
	}
	c.Require(n <= EntryMax, "too many commands")
}

// AppendEntryCommand appends a command that [Append] encoded.
func AppendEntryCommand(dst, raw []byte) []byte {
	c := codec.Encoder(dst, codec.Compact)
	return c.Bytes(&raw).Encoded()
}

// ParseEntry reads the header of an entry and makes sure that its commands are all there, so that none is executed of
// an entry that is cut off. It does not look into them. The entry aliases b.
func ParseEntry(b []byte) (LogEntry, error) {
	var e LogEntry
	if len(b) > EntryBytes {
		return e, fmt.Errorf("%w: log entry of %d bytes", ErrEncoding, len(b))
	}
	c := codec.Decoder(b, codec.Compact, ErrEncoding)
	if err := readVersion(&c); err != nil {
		return e, fmt.Errorf("log entry: %w", err)
	}
	e.layoutHeader(&c)
	e.left, e.rest = e.N, c.Rest()
	var raw []byte
	for range min(e.N, EntryMax) {
		c.Bytes(&raw)
	}
	if err := c.End(); err != nil {
		return LogEntry{}, fmt.Errorf("log entry: %w", err)
	}
	return e, nil
}

// Next gives the next command, still encoded, aliasing the entry; false after the last. An error means that e did not
// come from [ParseEntry].
func (e *LogEntry) Next() (raw []byte, ok bool, err error) {
	if e.left == 0 {
		return nil, false, nil
	}
	c := codec.Decoder(e.rest, codec.Compact, ErrEncoding)
	if c.Bytes(&raw); c.Err() != nil {
		return nil, false, c.Err()
	}
	e.rest = c.Rest()
	e.left--
	return raw, true, nil
}
