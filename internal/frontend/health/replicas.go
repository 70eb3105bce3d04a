package health

import (
	"slices"
	"strings"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/fault"
)

// Replicas without disks need their own remedies, because a replica that has ended cannot be
// restarted.

// cureReplicaAddress is the remedy if the replicas' DNS name has an address where no node answers.
const cureReplicaAddress = fault.CureNoProcess + ". `kubectl get pods -o wide` shows which pod has the address. " +
	"If a process runs there, see why it cannot be reached"

// isDiskless reports whether the nodes that answer are replicas without disks.
func (s *survey) isDiskless() bool {
	nodes := slices.Concat(s.nodes, s.freshNodes)
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n chubby.Status) bool {
		return n.Dir != "" || n.Settings["Expect"] == ""
	})
}

// blockingAddressesText reports whether silent addresses keep a node from founding a cell. If so,
// it returns the node's own description of them.
func blockingAddressesText(n *chubby.Status) (words string, ok bool) {
	words, _, ok = strings.Cut(n.Waits, "; "+fault.CureNoProcess)
	return Plain(words), ok
}

// cureSilentReplica returns the remedy for a silent member without a disk, in a cell that works.
func (s *survey) cureSilentReplica(m member) string {
	return "if " + Plain(m.ID) + " has ended, wait: " +
		"a new replica gets its vote, and the cell removes it after AutoReplace. " +
		"If it still runs, see why " + Plain(s.leaderID) + " does not reach it at " + Plain(m.Addr)
}
