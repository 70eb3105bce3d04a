package backup

import (
	"fmt"
	"strings"
)

// WrappedError means that a stream is not a plain backup, but may contain an intact one. It matches
// ErrCorrupt, although its text avoids that word, so that nobody throws the file away.
type WrappedError struct {
	cause string
	fix   string // a shell command that reads FILE and writes the backup to its standard output
}

func (e *WrappedError) Error() string {
	return e.cause + "; to extract the backup, run: " + e.fix + " > NEWFILE"
}

func (e *WrappedError) Unwrap() error { return ErrCorrupt }

// packings are the formats in which backup jobs commonly store a file.
var packings = []struct {
	offset          int
	signature       string
	name, extractor string
}{
	{257, "ustar", "tar", "tar -xOf FILE"},
	{0, "\x1f\x8b", "gzip", "gunzip < FILE"},
	{0, "\x28\xb5\x2f\xfd", "zstd", "zstd -d < FILE"},
	{0, "\xfd7zXZ\x00", "xz", "xz -d < FILE"},
	{0, "BZh", "bzip2", "bunzip2 < FILE"},
	{0, "\x04\x22\x4d\x18", "lz4", "lz4 -d < FILE"},
	{0, "PK\x03\x04", "zip", "unzip -p FILE"},
	{0, "Y2hieWJrdX", "base64", "base64 -d < FILE"}, // the start of magic
}

// explainMissingHeader returns the error for a stream whose first bytes, head, are no header.
func (k *Reader) explainMissingHeader(head []byte) error {
	start := string(head) + k.peekAhead()
	for _, p := range packings {
		if len(start) > p.offset && strings.HasPrefix(start[p.offset:], p.signature) {
			return &WrappedError{"the file is packed with " + p.name, p.extractor}
		}
	}
	if at := strings.Index(start, string(header())); at > 0 {
		return &WrappedError{
			cause: fmt.Sprintf("the backup starts at byte %d, after other output such as a warning or a login banner", at),
			fix:   fmt.Sprintf("tail -c +%d FILE", at+1),
		}
	}
	return k.corrupt(0, "it does not start with a backup header")
}

// explainTrailingBytes returns the error for a stream that continues after a valid end record.
func (k *Reader) explainTrailingBytes() error {
	// The first of several backups is the oldest, so the fix must not keep that one.
	if gap := strings.Index(k.peekAhead(), string(header())); gap >= 0 {
		at := k.at + uint64(gap)
		return &WrappedError{
			cause: fmt.Sprintf("the file has several backups, as after >>, and the next one starts at byte %d", at),
			fix:   fmt.Sprintf("tail -c +%d FILE", at+1),
		}
	}
	return &WrappedError{
		cause: fmt.Sprintf("the backup is complete at byte %d, but there are bytes after the end, such as messages from 2>&1", k.at),
		fix:   fmt.Sprintf("head -c %d FILE", k.at),
	}
}

// peekAhead returns as many unread bytes as the buffer holds.
func (k *Reader) peekAhead() string {
	b, _ := k.r.Peek(k.r.Size()) // the stream is refused anyway, so an error only costs the diagnosis
	return string(b)
}
