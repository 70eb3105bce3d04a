// Package lifeline proves to a member of the cell that the process of a holder has ended.
//
// A lifeline is a TCP connection whose segments the kernels of both ends sign. The holder names its
// sessions on it, and never closes it without a goodbye. So a signed FIN without a goodbye comes
// from the holder's kernel, after the process has exited. argument.go has the proof.
//
//	socket    the kernel operations that the protocol needs
//	protocol  the bytes, and how both ends arm a lifeline
//	watcher   the member's end: it reads the names, and checks how the stream ends
//	line      the holder's end of one lifeline
//	holder    keeps two lifelines of a process, and says whether it has crash detection
//	mark      the proof for the next process on the same machine
//
// The package dials nothing and ends no session. Package transport opens the connections, and
// package member brings a [Proof] to the Raft leader.
package lifeline
