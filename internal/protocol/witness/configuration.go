package witness

import (
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// idPrefix begins the server id of a witness. The server ids of nodes contain a dot, and that of a
// witness does not.
const idPrefix = "witness/"

// Is reports whether a server is a witness.
func Is(id raft.ServerID) bool {
	return strings.HasPrefix(string(id), idPrefix) && !strings.Contains(string(id), ".")
}

// Address is the witness's address in raft's configuration. Nobody can dial it.
const Address raft.ServerAddress = "witness"

// In returns the witness of a configuration, or "" if it has none. others are the voters apart from
// the witness and self.
func In(c raft.Configuration, self raft.ServerID) (id raft.ServerID, others []raft.ServerID) {
	for _, s := range c.Servers {
		switch {
		case Is(s.ID):
			id = s.ID
		case s.Suffrage == raft.Voter && s.ID != self:
			others = append(others, s.ID)
		}
	}
	return id, others
}

// Nodes returns a configuration without the witness.
func Nodes(c raft.Configuration) raft.Configuration {
	c.Servers = slices.DeleteFunc(slices.Clone(c.Servers), func(s raft.Server) bool { return Is(s.ID) })
	return c
}

// Pair returns two nodes in the order in which the register names them.
func Pair(a, b raft.ServerID) []raft.ServerID { return []raft.ServerID{min(a, b), max(a, b)} }
