package health

import (
	"slices"
	"strings"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/fault"
)

// Replicas without disks have cures of their own: nobody can start one again that has ended.

// cureReplicaAddress is for an address of the replicas' name at which nobody answers.
const cureReplicaAddress = fault.CureNoProcess + ". `kubectl get pods -o wide` shows which pod has the address. " +
	"If a process runs there, see why it cannot be reached"

// diskless reports whether the nodes that answer are replicas without disks.
func (s *survey) diskless() bool {
	nodes := slices.Concat(s.nodes, s.fresh)
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n chubby.Status) bool {
		return n.Dir != "" || n.Settings["Expect"] == ""
	})
}

// waitsForAddresses gives the words in which a node says that silent addresses keep it from founding a cell.
func waitsForAddresses(n *chubby.Status) (words string, ok bool) {
	words, _, ok = strings.Cut(n.Waits, "; "+fault.CureNoProcess)
	return Plain(words), ok
}

// cureSilentReplica is for a member without a disk that does not answer, in a cell that works.
func (s *survey) cureSilentReplica(m member) string {
	return "if " + Plain(m.ID) + " has ended, wait: a new replica gets its vote, and the cell removes it after AutoReplace. " +
		"If it still runs, see why " + Plain(s.leaderID) + " does not reach it at " + Plain(m.Addr)
}
