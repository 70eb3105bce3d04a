package member

import (
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// This file has every use of raft's private fields. They do two things that raft's API does not
// offer: lengthen the Raft leader's lease while members respond slowly, and stop waiting for writes
// that raft drops when it shuts down. docs/building.md tells users what happens without them.
//
// The program's go.mod chooses the version of raft, so any field may be missing or have another
// type. Such a field is left alone, and the node logs a warning when it is opened.

// raftFields says which of the private fields a version of raft has.
type raftFields struct {
	conf       []int // the index of Raft.conf, raft's configuration; nil if it is missing
	confMu     []int // the index of Raft.confReloadMu, the lock for changes of conf; nil if it is missing
	shutdownCh bool  // raft's futures have the field ShutdownCh
}

// linkedRaft describes the version of raft that is linked into this program.
var linkedRaft = findRaftFields(reflect.TypeFor[raft.Raft]())

// LinkRaft makes the package look for the private fields of raft.Raft in T, so that a test can simulate
// another version of raft. It is not in a test file, because a test of this package that called
// chubby.Open would make go test compile all packages in between a second time.
func LinkRaft[T any]() (restore func()) {
	linked := linkedRaft
	linkedRaft = findRaftFields(reflect.TypeFor[T]())
	// setLeaderLease writes to the real raft.Raft, so it needs the real field indexes.
	if linkedRaft.canSetLeaderLease() {
		linkedRaft.conf, linkedRaft.confMu = linked.conf, linked.confMu
	}
	return func() { linkedRaft = linked }
}

// findRaftFields looks for the private fields in t, which is the type raft.Raft except in tests.
func findRaftFields(t reflect.Type) raftFields {
	found := raftFields{conf: findField[atomic.Value](t, "conf"), confMu: findField[sync.Mutex](t, "confReloadMu")}
	// The types of raft's futures are private too, so take one from the channel that carries it.
	for field := range t.Fields() {
		if c := field.Type; c.Kind() == reflect.Chan && c.Elem().Implements(reflect.TypeFor[raft.ApplyFuture]()) {
			found.shutdownCh = found.shutdownCh || findShutdownCh(c.Elem()) != nil
		}
	}
	return found
}

// findField returns the index of a field of the struct t, or nil if t has no such field of type T.
func findField[T any](t reflect.Type, name string) (index []int) {
	if f, ok := t.FieldByName(name); ok && f.Type == reflect.TypeFor[T]() {
		return f.Index
	}
	return nil
}

// findShutdownCh returns the index of the field ShutdownCh in a future's struct, or nil.
func findShutdownCh(future reflect.Type) (index []int) {
	if future.Kind() != reflect.Pointer || future.Elem().Kind() != reflect.Struct {
		return nil
	}
	return findField[chan struct{}](future.Elem(), "ShutdownCh")
}

// canSetLeaderLease reports whether setLeaderLease works.
func (f raftFields) canSetLeaderLease() bool { return f.conf != nil && f.confMu != nil }

// WarnOfMissingRaftFields logs which private fields the linked version of raft lacks, and what does
// not work without them. It logs nothing if raft has them all.
func WarnOfMissingRaftFields(log *slog.Logger) {
	f := linkedRaft
	var missing, effects []string
	if f.conf == nil {
		missing = append(missing, "conf")
	}
	if f.confMu == nil {
		missing = append(missing, "confReloadMu")
	}
	if !f.canSetLeaderLease() {
		effects = append(effects, "timeouts do not grow when members respond slowly")
	}
	if !f.shutdownCh {
		missing = append(missing, "ShutdownCh")
		effects = append(effects, "Close may hang while writes are in flight")
	}
	if len(missing) > 0 {
		log.Warn("unsupported version of hashicorp/raft", "missing", strings.Join(missing, ","),
			"cause", "it lacks private fields that chubby sets, so "+strings.Join(effects, ", and "),
			"cure", "upgrade chubby, or use the version of github.com/hashicorp/raft that chubby's go.mod requires")
	}
}

// setLeaderLease changes how long raft leads without hearing from a quorum. It does what
// raft.ReloadConfig does: raft reads this setting again at each use, but cannot reload it.
//
// Raft's API offers no alternative. A lease that is always long requires a long heartbeat timeout,
// and so a slow failover. A transport that acknowledges late heartbeats by itself is as starved as
// raft.
func setLeaderLease(r *raft.Raft, d time.Duration) {
	if !linkedRaft.canSetLeaderLease() {
		return
	}
	fields := reflect.ValueOf(r).Elem()
	conf := (*atomic.Value)(fields.FieldByIndex(linkedRaft.conf).Addr().UnsafePointer())
	mu := (*sync.Mutex)(fields.FieldByIndex(linkedRaft.confMu).Addr().UnsafePointer())
	mu.Lock()
	defer mu.Unlock()
	if c, ok := conf.Load().(raft.Config); ok && c.LeaderLeaseTimeout != d {
		c.LeaderLeaseTimeout = d
		conf.Store(c)
	}
}

// AwaitFuture waits for one of raft's futures, but no longer than raft runs.
//
// raft forgets futures when it is shut down: nobody responds to an entry that is between raft's
// main goroutine and its FSM goroutine. For some futures raft sets the field ShutdownCh, and they
// return ErrRaftShutdown when that channel is closed. AwaitFuture sets the field for all futures,
// to a channel that is closed when raft has ended. TestForgottenFutures fails if a version of raft
// has no such field.
func (n *Node) AwaitFuture(f raft.Future) error {
	if index := findShutdownCh(reflect.TypeOf(f)); index != nil {
		if c := reflect.ValueOf(f).Elem().FieldByIndex(index); c.CanSet() {
			c.Set(reflect.ValueOf(n.raftEnded))
		}
	}
	return f.Error()
}
