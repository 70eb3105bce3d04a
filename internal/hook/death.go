package hook

// Death is how the process of a test's node or client has ended.
type Death int32

const (
	Alive      Death = iota
	Killed           // the process died, and the kernel closes its lifelines
	PoweredOff       // the machine died too, so nothing proves the death to others
)

// Mortal is a Network whose process can end. After that, Close of a remote Client leaves its
// sessions in the cell, as Hooks.Abrupt does for a node.
type Mortal interface{ Death() Death }
