// Package watch delivers the events of the state machine to the watches on one node.
//
// A [Hub] keeps a bounded history of recent events, and each [Watch] reads the events of its path
// at its own speed. So a slow watcher never delays the state machine: it gets ErrLagged when the
// events that it needs have been dropped. argument.go follows an event from the log to the caller.
package watch
