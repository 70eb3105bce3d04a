package transport

import (
	"crypto/tls"
	"crypto/x509"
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

// isProvedByWildcard reports whether a wildcard in the other side's certificate proves its ID.
func (t *Transport) isProvedByWildcard(p PeerInfo) bool {
	wildcard := wildcardOf(p.ID)
	if wildcard == "" || !slices.Contains(p.Names, wildcard) {
		return false
	}
	if t.cfg.ID == "" {
		return true // a dialled client trusts every node of the authority, whatever its ID
	}
	return wildcard == wildcardOf(t.cfg.ID) && t.cfg.Security.ownCert.hasOnlyWildcard(wildcard, t.cfg.ID)
}

// hasOnlyWildcard reports whether this node's certificates have the wildcard, and none has the
// node's id.
func (o *ownCertificate) hasOnlyWildcard(wildcard, id string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	names := slices.Concat(o.staticNames, o.lastRequests[0].names, o.lastRequests[1].names)
	return slices.Contains(names, wildcard) && !slices.Contains(names, id)
}

// leafOf returns the leaf certificate of a chain, or nil if it cannot be parsed.
func leafOf(c *tls.Certificate) *x509.Certificate {
	if c.Leaf != nil || len(c.Certificate) == 0 {
		return c.Leaf
	}
	leaf, _ := x509.ParseCertificate(c.Certificate[0])
	return leaf
}
