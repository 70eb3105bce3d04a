// Package iotrace runs a program under test, records every system call on the files of one
// directory, and can make any of these calls fail. From the recording it builds the states in which
// a power failure may leave the directory.
//
// The package needs no privileges and no mounts, because it traces a child process as a debugger
// does. If tracing is not possible, Run returns errors.ErrUnsupported.
package iotrace

import "syscall"

// Op says what a call does.
type Op uint8

// The operations, both those that change files and those that only read.
const (
	Write    Op = iota + 1 // Data at Offset of Path
	Sync                   // Path, which may be a directory
	Truncate               // Path to Size
	Create                 // Path, empty
	Mkdir                  // Path
	Link                   // To is another name of Path
	Rename                 // Path becomes To
	Remove                 // Path
	Look                   // opens, reads, maps or locks Path
	Mark                   // the program wrote Data to its standard output
)

func (o Op) String() string {
	return [...]string{"?", "write", "sync", "truncate", "create", "mkdir", "link", "rename", "remove", "look", "mark"}[o]
}

// Call is one call. Paths are relative to the traced directory, which is ".".
type Call struct {
	Op         Op
	Name       string // name of the system call
	Path, To   string
	Offset     int64
	Size       int64
	Data       []byte
	Writable   bool // an openat that may write
	Synced     bool // a write that is durable on return, because the file was opened with O_DSYNC
	Start, End int  // positions in the sequence of all starts and ends; End is 0 if the call never returned
	Err        syscall.Errno
}

// Config says what to run.
type Config struct {
	Args []string // the program and its arguments
	Env  []string
	Dir  string // the directory tree to trace; absolute, without symbolic links
	// Fault, if not nil, is called before each call except a Mark. n counts the calls from 1. If
	// Fault returns an error number other than 0, the call is skipped and fails with that error.
	Fault func(n int, c *Call) syscall.Errno
	// FailAfter lets a failing call take effect instead of skipping it, as a disk may keep the data
	// of a sync that it reports as failed.
	FailAfter bool
	Looks     bool // also record and count read-only calls
}

// Result is what a program did.
type Result struct {
	Calls []*Call
	Exit  int            // exit status; -1 if a signal killed the program
	Sig   syscall.Signal // the signal that killed the program
}
