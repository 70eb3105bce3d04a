package cure

// The parts of all advice that gives a node an empty directory.
const (
	// MoveAside never deletes at once, because even a working cell may lack the directory's writes.
	MoveAside = "stop the node, move its directory aside (delete it only after you have checked your keys)"
	// ReachCell is needed because the first node of a cell may know no other member's address.
	ReachCell = "its Peers or Join must lead to a running member that has the data, or it can bootstrap a second cell"
	// StartEmpty has all steps for a node that has a directory.
	StartEmpty = MoveAside + ", and start it with an empty directory; " + ReachCell
)

// Rollback names the steps for a directory that was rolled back.
const Rollback = "follow 'Never roll back or copy a directory' in docs/disks.md before you start or replace any member"

// JoinOnlyReplica is for replicas without disks that have JoinOnly, and find no working cell. It is one
// sentence, so that the "next" line of the status has the last step together with its condition.
const JoinOnlyReplica = "if the cell may still run or has members with disks, repair the network, " +
	"start those members, and make Join lead to the cell; only if you are sure that the cell is lost or has never existed, " +
	"restore a backup, or unset JoinOnly and restart the replicas that had it, whose keys are then lost unless a mirror has them"
