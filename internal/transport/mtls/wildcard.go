package mtls

import (
	"slices"
	"strings"
)

// A wildcard in a certificate lets its holder use every ID below it, and so the ID of another
// member. A node therefore accepts only the wildcard by which it proves its own ID: its operator
// has then chosen one certificate for all replicas. Nodes with certificates of their own accept no
// wildcard.

// wildcardOf returns id with its first label replaced by "*", or "" if id has no domain.
func wildcardOf(id string) string {
	label, domain, _ := strings.Cut(id, ".")
	if label == "" || domain == "" {
		return ""
	}
	return "*." + domain
}

// IsProvedByWildcard reports whether a wildcard among the names in the other side's certificate
// proves its id. ownID is empty for a remote client.
func (s *Security) IsProvedByWildcard(id string, names []string, ownID string) bool {
	wildcard := wildcardOf(id)
	if wildcard == "" || !slices.Contains(names, wildcard) {
		return false
	}
	if ownID == "" {
		return true // a remote client trusts every node of the CA, whatever its ID
	}
	return wildcard == wildcardOf(ownID) && s.ownCert.hasOnlyWildcard(wildcard, ownID)
}

// hasOnlyWildcard reports whether this node's certificates have the wildcard, and none has the
// node's id.
func (o *ownCertificate) hasOnlyWildcard(wildcard, id string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	names := slices.Concat(o.staticNames, o.lastRequests[0].names, o.lastRequests[1].names)
	return slices.Contains(names, wildcard) && !slices.Contains(names, id)
}
