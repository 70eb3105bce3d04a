package chubbyhttp

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/chubbygo/chubby"
)

// clusterDNS is the resolver of the startup probe. It keeps a failed lookup from looking like a
// Service without pods.
//
// It always uses Go's resolver. glibc adds IPv4 addresses to a lookup of IPv6, which hides a failure
// of that lookup, and it searches on for a CNAME record after it has found the Service. A name in
// Join that only an NSS module resolves fails the probe with either resolver, because LookupCNAME
// never asks NSS.
type clusterDNS struct {
	base   *net.Resolver // its Dial reaches the name servers
	status func() chubby.Status
}

func (d clusterDNS) newResolver(strict bool) *net.Resolver {
	return &net.Resolver{PreferGo: true, StrictErrors: strict, Dial: d.base.Dial}
}

// LookupCNAME returns the full name of a host in Join.
//
// If the cluster's DNS fails, the resolver tries the next search domain, which may have the same
// name. So the result must list a node that this node has polled. StrictErrors is only second best:
// it misses a refused query, and fails if an unrelated search domain comes first and is broken.
func (d clusterDNS) LookupCNAME(ctx context.Context, host string) (string, error) {
	seen := d.status().Startup
	if len(seen.Join) > 1 { // One of several names may list only pods without a node.
		return d.newResolver(true).LookupCNAME(ctx, host)
	}
	dns := d.newResolver(false)
	fullName, err := dns.LookupCNAME(ctx, host)
	if err != nil {
		return "", err
	}
	addrs, err := dns.LookupHost(ctx, fullName)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(addrs, func(addr string) bool { return slices.Contains(seen.Waiting, addr) }) {
		return "", fmt.Errorf("DNS resolves %s to %s, which does not list this node", host, fullName)
	}
	return fullName, nil
}

// LookupNetIP returns the addresses of one family.
func (d clusterDNS) LookupNetIP(ctx context.Context, family, host string) ([]netip.Addr, error) {
	return d.newResolver(true).LookupNetIP(ctx, family, host)
}
