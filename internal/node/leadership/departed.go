package leadership

import (
	"maps"

	"github.com/hashicorp/raft"
)

// forgetDepartedMembers drops this term's records of the servers that are not in conf. A term can
// last for months, and every restart of a replica without a disk brings a new server id. The caller
// holds the slot, so that no member is being added.
//
// It runs after each change of members. It also runs before each change, because a late call of a
// removed member can create a record again. The confirmer drops its records by itself, at the start
// of the next round.
func (c *memberChanger) forgetDepartedMembers(conf raft.Configuration) {
	c.roster.keepOnly(conf)
	c.requests.keepOnly(conf)
	c.term.caches.keepOnly(conf)
}

// keepOnly drops the requests to replace servers that are not in conf. Empty disks stay until they
// have joined; see listFreshDisks.
func (c *pendingRequests) keepOnly(conf raft.Configuration) {
	c.Lock()
	defer c.Unlock()
	deleteNonmembers(c.replaceRequests, conf)
}

// keepOnly forgets the numbers of the servers that are not in conf. A removed member may still hold
// a cache lease. The registry keeps that lease under the old number until the lease expires, so
// writes still wait for it.
func (d *cacheTracker) keepOnly(conf raft.Configuration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	deleteNonmembers(d.mu.members, conf)
}

func deleteNonmembers[V any](records map[raft.ServerID]V, conf raft.Configuration) {
	maps.DeleteFunc(records, func(id raft.ServerID, _ V) bool {
		_, member := FindServer(conf, id)
		return !member
	})
}
