// Package iotrace is for tests. It runs a program, records every system call on the files of one directory, and can let any of these
// calls fail. From the record it makes the states in which a power failure may leave the directory.
//
// The package needs no rights and no mounts: it traces a child process as a debugger does. If that is not possible, Run returns
// errors.ErrUnsupported.
package iotrace

import "syscall"

// Op says what a call does.
type Op uint8

// The calls that change files, and those that only look.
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
	Name       string // of the system call
	Path, To   string
	Offset     int64
	Size       int64
	Data       []byte
	Writable   bool // an openat that may write
	Synced     bool // a write after which its bytes are durable, as the file was opened (O_DSYNC)
	Start, End int  // its places in the order of all starts and ends; End is 0 if it never returned
	Err        syscall.Errno
}

// Config says what to run.
type Config struct {
	Args []string // the program and its arguments
	Env  []string
	Dir  string // whose files are watched, and all below; absolute, without symbolic links
	// Fault is asked before each call, marks excepted, whose number is n, from 1. Anything but 0 is the call's error, and
	// it is not carried out. Nil = never.
	Fault func(n int, c *Call) syscall.Errno
	Looks bool // calls that only look are told too, and counted
}

// Result is what a program did.
type Result struct {
	Calls []*Call
	Exit  int            // status; -1 if a signal ended it
	Sig   syscall.Signal // which
}
