package monitor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLogger passes raft's lines to the node's logger, with component=raft.
//
// Lines below WARN and those in perAttemptMessages become DEBUG. While a member is down, raft writes
// several of these a second. All others become WARN: ERROR is for a stop or a loss, which the store
// and the state machine report themselves.
type raftLogger struct {
	hclog.Logger // a null logger, for the methods that raft does not call
	log          *slog.Logger
}

// RaftLogger returns the logger for raft's configuration. log comes from NewLogger.
func RaftLogger(log *slog.Logger) hclog.Logger {
	return raftLogger{hclog.NewNullLogger(), log.With("component", "raft")}
}

// perAttemptMessages are raft's WARN and ERROR lines about single failed attempts. The Monitor logs
// the same trouble once for each member or election.
var perAttemptMessages = map[string]bool{
	"failed to heartbeat to":                                        true,
	"failed to contact":                                             true,
	"failed to contact quorum of nodes, stepping down":              true,
	"failed to appendEntries to":                                    true,
	"failed to pipeline appendEntries":                              true,
	"failed to start pipeline replication to":                       true,
	"appendEntries rejected, sending older logs":                    true,
	"failed to send snapshot to":                                    true,
	"failed to install snapshot":                                    true,
	"failed to make requestVote RPC":                                true,
	"heartbeat timeout reached, starting election":                  true,
	"Election timeout reached, restarting election":                 true,
	"peer has newer term, stopping replication":                     true,
	"new leader elected, stepping down":                             true,
	"rejecting vote request since we have a leader":                 true,
	"rejecting vote request since our last term is greater":         true,
	"rejecting vote request since our last index is greater":        true,
	"rejecting pre-vote request since we have a leader":             true,
	"rejecting pre-vote request since our last term is greater":     true,
	"rejecting pre-vote request since our last index is greater":    true,
	"rejecting pre-vote request since node is not in configuration": true,
	"rejecting vote request since node is not in configuration":     true,
	"previous log term mis-match":                                   true,
	"failed to get log":                                             true, // the member gets a snapshot instead
	"failed to get previous log":                                    true,
	"clearing log suffix":                                           true,
	"duplicate requestVote from":                                    true,
	"heartbeat timeout reached, not part of a stable configuration or a non-voter, not triggering a leader election": true,
}

func (w raftLogger) logAt(level slog.Level, msg string, args []any) {
	if level < slog.LevelWarn || perAttemptMessages[msg] || slices.ContainsFunc(args, isNothingToSnapshot) {
		level = slog.LevelDebug
	}
	ctx := context.Background()
	if !w.log.Enabled(ctx, level) {
		return
	}
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	w.log.Log(ctx, level, msg, renameReservedKeys(args)...)
}

// isNothingToSnapshot reports whether arg says that a snapshot was not needed, which raft logs as an
// error.
func isNothingToSnapshot(arg any) bool {
	err, ok := arg.(error)
	return ok && errors.Is(err, raft.ErrNothingNewToSnapshot)
}

// renameReservedKeys puts "raft_" before the keys in args that slog uses itself. Otherwise a JSON line
// would have such a key twice, and a ReplaceAttr function would get a value of the wrong type.
func renameReservedKeys(args []any) []any {
	for i := 0; i < len(args); i += 2 {
		switch key, _ := args[i].(string); key {
		case slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey:
			args[i] = "raft_" + key
		}
	}
	return args
}

func (w raftLogger) With(args ...any) hclog.Logger {
	return raftLogger{w.Logger, w.log.With(renameReservedKeys(args)...)}
}

func (w raftLogger) Trace(string, ...any)           {}
func (w raftLogger) Debug(msg string, args ...any)  { w.logAt(slog.LevelDebug, msg, args) }
func (w raftLogger) Info(msg string, args ...any)   { w.logAt(slog.LevelInfo, msg, args) }
func (w raftLogger) Warn(msg string, args ...any)   { w.logAt(slog.LevelWarn, msg, args) }
func (w raftLogger) Error(msg string, args ...any)  { w.logAt(slog.LevelWarn, msg, args) }
func (w raftLogger) Named(string) hclog.Logger      { return w }
func (w raftLogger) ResetNamed(string) hclog.Logger { return w }
