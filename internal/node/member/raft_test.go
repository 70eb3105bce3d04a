package member

import (
	"math"
	"reflect"
	"testing"

	"github.com/hashicorp/raft"
)

// A member enables Raft pre-vote and turns off the hashicorp/raft options that are unsafe for
// chubby.
func TestRaftConfigAvoidsUnsafeOptions(t *testing.T) {
	n := found(t, Config{}, "n0")[0]
	c := n.raftConfig()
	// Package transport explains why these options are unsafe.
	if c.BatchApplyCh || c.ShutdownOnRemove || c.PreVoteDisabled || c.NotifyCh == nil || c.SnapshotThreshold != math.MaxUint64 {
		t.Errorf("%+v", c)
	}
	// Only raft v1.8.0 and later have this option.
	if option := reflect.ValueOf(*c).FieldByName("RestoreCommittedLogs"); option.IsValid() && option.Bool() {
		t.Error("RestoreCommittedLogs is set")
	}
	if _, ok := any(n.transport).(raft.WithPreVote); !ok {
		t.Error("raft would not ask for pre-votes")
	}
}
