package storage

// testLife is a Life that sends the store's failure to a channel.
type testLife struct {
	failed chan error
	halted chan struct{}
}

func (l testLife) Fail(err error)          { l.failed <- err }
func (l testLife) Halted() <-chan struct{} { return l.halted }

// raftLeader is a Member that always leads.
type raftLeader struct{}

func (raftLeader) MaySyncLater() bool { return true }
