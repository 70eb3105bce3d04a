package lifeline

import "errors"

// Machine keeps marks, by which a process proves the exit of an earlier one on the same machine. A Network
// of a test may implement it. Its methods are safe for concurrent use.
type Machine interface {
	// NewMark also removes the marks that exited processes of that cell have left, because a store that brings back
	// the head of their cell must find no proofs for it.
	NewMark(cell, server string) (Mark, error)
	// ReadMark returns the last stamp of a server that has exited, and otherwise 0.
	ReadMark(cell, server string) uint64
}

// Mark is the mark of a server in this process. Its methods must not be called concurrently.
type Mark interface {
	Set(stamp uint64)
	// End is the last call. It leaves the mark as a proof if the server counts as exited, and otherwise removes it.
	End(hasExited bool)
}

// NoMarks is a Machine that proves nothing.
type NoMarks struct{}

func (NoMarks) NewMark(string, string) (Mark, error) {
	return nil, errors.New("that needs Linux, and no Network of the program's own")
}

func (NoMarks) ReadMark(string, string) uint64 { return 0 }
