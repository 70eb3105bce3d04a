package hook

// Death is how the process of a test's node or client has ended.
type Death int32

const (
	Alive      Death = iota
	Killed           // its machine runs on, and the kernel closes its lifelines
	PoweredOff       // with its machine, which proves nothing
)

// Mortal is a Network whose process can end. After that, Close of a dialled Client leaves its
// sessions in the cell, as Hooks.Abrupt does for a node.
type Mortal interface{ Death() Death }
