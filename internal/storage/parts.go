package storage

// Life is the lifetime of the node that uses a store. *life.Group implements it.
type Life interface {
	// Fail is called once, with the reason, when the store becomes unusable. It must not block.
	Fail(error)
	// Halted is closed when the node stops, which cancels waits for file descriptors.
	Halted() <-chan struct{}
}

// Member runs raft on a store. *member.Node implements it.
type Member interface {
	// MaySyncLater reports whether this node is a Raft leader whose entries may be synced after
	// StoreLogs returns.
	MaySyncLater() bool
}

// noNode is the Life and Member of a store that no node runs on, as during a recovery.
type noNode struct{}

func (noNode) Fail(error)              {}
func (noNode) Halted() <-chan struct{} { return nil }
func (noNode) MaySyncLater() bool      { return false }
