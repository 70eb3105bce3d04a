package risk

import (
	"fmt"
	"time"
)

// UnsavedWrites is the risk of a Raft leader with Join that has confirmed writes which the mirror lacks.
func UnsavedWrites(patience time.Duration) Risk {
	return Risk{
		Cause: fmt.Sprintf("the mirror's store has not taken a save within %v, so the replicas have confirmed writes "+
			"that a crash of all replicas would undo", patience),
		Fix: "repair the store or the access to it, or use a faster store. Until then keep a quorum of the replicas running",
	}
}

// OddSync is the risk of a follower with a mirror if only one of it and its Raft leader has a relaxed Sync.
func OddSync(isRelaxed bool) Risk {
	cause := "the Raft leader has a relaxed Sync, so this replica confirms writes before the mirror has them, despite SyncAlways"
	if isRelaxed {
		cause = "this replica has a relaxed Sync, and the Raft leader has SyncAlways; so this replica confirms writes " +
			"before the mirror has them, and all replicas will while it leads"
	}
	return Risk{Cause: cause, Fix: "give all replicas the same Sync, or finish the rolling update that changes it"}
}
