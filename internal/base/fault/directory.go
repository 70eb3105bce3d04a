package fault

// The parts of all advice that gives a node an empty directory.
const (
	// CureMoveAside never deletes at once, because even a working cell may lack the directory's writes.
	CureMoveAside = "stop the node, move its directory aside (delete it only after you have checked your keys)"
	// CureReachCell is needed because the first node of a cell may know no other member's address.
	CureReachCell = "its Peers or Join must lead to a running member that has the data, or it can bootstrap a second cell"
	// CureStartEmpty has all steps for a node that has a directory.
	CureStartEmpty = CureMoveAside + ", and start it with an empty directory; " + CureReachCell
)

// CureRollback names the steps for a directory that was rolled back.
const CureRollback = "follow 'Never roll back or copy a directory' in docs/disks.md before you start or replace any member"
