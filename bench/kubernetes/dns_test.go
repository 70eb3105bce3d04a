//go:build linux

package main

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"
)

// The benchmark's DNS server responds to Go's resolver with the addresses of a known name, and with
// "not found" for a missing name.
func TestDNSServerAnswersGoResolver(t *testing.T) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	n := &dnsServer{cache: time.Hour, known: map[string]dnsRecord{
		"orders.default.svc.cluster.local":  {addrs: []net.IP{net.IPv4(10, 77, 1, 2), net.IPv4(10, 77, 1, 3)}, exists: true, asked: now},
		"missing.default.svc.cluster.local": {asked: now},
	}}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	n.serve(ctx, &wg, conn)
	r := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", conn.LocalAddr().String())
	}}
	addrs, err := r.LookupHost(ctx, "orders.default.svc.cluster.local.")
	slices.Sort(addrs)
	if want := []string{"10.77.1.2", "10.77.1.3"}; err != nil || !slices.Equal(addrs, want) {
		t.Errorf("%v, %v; want %v", addrs, err, want)
	}
	addrs, err = r.LookupHost(ctx, "missing.default.svc.cluster.local.")
	if e, ok := err.(*net.DNSError); !ok || !e.IsNotFound {
		t.Errorf("%v, %v; want that there is no such host", addrs, err)
	}
}
