package transport

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
)

// A wildcard in a certificate lets its holder use every ID below it, and so the ID of another member.
// A node therefore accepts only the wildcard by which it proves its own ID: its operator has chosen
// one certificate for all replicas. Among nodes with certificates of their own, no wildcard counts.

// wildcardOf gives the name that stands for the first label of id, "" if there is none.
func wildcardOf(id string) string {
	label, domain, _ := strings.Cut(id, ".")
	if label == "" || domain == "" {
		return ""
	}
	return "*." + domain
}

// provedByWildcard reports whether a wildcard in the other side's certificate proves its ID.
func (t *Transport) provedByWildcard(p PeerInfo) bool {
	wildcard := wildcardOf(p.ID)
	if wildcard == "" || !slices.Contains(p.Names, wildcard) {
		return false
	}
	if t.c.ID == "" {
		return true // a dialled client trusts every node of the authority, whatever its ID
	}
	return wildcard == wildcardOf(t.c.ID) && t.c.Security.own.provesOnlyBy(wildcard, t.c.ID)
}

// provesOnlyBy reports whether this node's certificates have the wildcard, and none has its id.
func (o *ownCertificate) provesOnlyBy(wildcard, id string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	names := slices.Concat(o.names, o.asked[0].names, o.asked[1].names)
	return slices.Contains(names, wildcard) && !slices.Contains(names, id)
}

// leafOf gives the holder's certificate of a chain, nil if it cannot be read.
func leafOf(c *tls.Certificate) *x509.Certificate {
	if c.Leaf != nil || len(c.Certificate) == 0 {
		return c.Leaf
	}
	leaf, _ := x509.ParseCertificate(c.Certificate[0])
	return leaf
}
