package monitor

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/member"
)

// The metric that counts Raft leader changes does not rise when a node merely loses contact with
// the leader and reconnects.
func TestLeaderChangesCountOnlyNewTerms(t *testing.T) {
	// Every new term counts as a change, even if the same node wins again.
	synctest.Test(t, func(t *testing.T) {
		m := New(Config{Logger: slog.New(slog.DiscardHandler)})
		if m.LeaderFor() != 0 {
			t.Errorf("nobody has led for %v", m.LeaderFor())
		}
		for _, tt := range []struct {
			leader  string
			term    uint64
			changes uint64
			since   time.Duration
		}{
			{"a", 2, 0, 0}, {"a", 2, 0, time.Minute}, {"b", 3, 1, 0}, {"b", 3, 1, time.Minute}, {"b", 5, 2, 0}, {"a", 6, 3, 0},
		} {
			m.LeaderChanged(member.Leader{})
			m.LeaderChanged(member.Leader{Server: raft.ServerID(tt.leader), Term: tt.term})
			if got := m.LeaderChanges.All(); got != tt.changes || m.LeaderFor() != tt.since {
				t.Errorf("%s in term %d: %d changes, leads for %v, want %d and %v", tt.leader, tt.term, got, m.LeaderFor(), tt.changes, tt.since)
			}
			time.Sleep(time.Minute)
		}
	})
}
