package chubbyhttp

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// nameServer is a DNS server in memory, with one IPv4 address for each full name. The machine's
// search domains are unknown, so the server itself completes the name "short-name".
type nameServer struct {
	addrs      map[string]string // an empty address makes the server fail
	completion string
}

func (s nameServer) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		var size uint16
		if binary.Read(server, binary.BigEndian, &size) != nil {
			return
		}
		query := make([]byte, size)
		if _, err := io.ReadFull(server, query); err == nil {
			response := s.respond(query)
			_, _ = server.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
		}
	}()
	return client, nil
}

func (s nameServer) respond(query []byte) []byte {
	const headerBytes, typeA, classIN, serverFailure, noSuchName = 12, 1, 1, 2, 3
	name, rest := "", query[headerBytes:]
	for ; rest[0] > 0; rest = rest[1+rest[0]:] {
		name += string(rest[1:1+rest[0]]) + "."
	}
	if strings.HasPrefix(name, "short-name.") {
		name = s.completion
	}
	question := query[headerBytes : len(query)-len(rest)+5]
	begin := func(code, records byte) []byte {
		return append([]byte{query[0], query[1], 0x85, code, 0, 1, 0, records, 0, 0, 0, 0}, question...)
	}
	addr, exists := s.addrs[name]
	switch {
	case !exists:
		return begin(noSuchName, 0)
	case addr == "":
		return begin(serverFailure, 0)
	case rest[2] != typeA:
		return begin(0, 0)
	}
	response := begin(0, 1)
	for label := range strings.SplitSeq(name, ".") {
		response = append(append(response, byte(len(label))), label...)
	}
	response = append(response, 0, typeA, 0, classIN, 0, 0, 0, 0, 0, 4) // no TTL, and four bytes of data
	return append(response, netip.MustParseAddr(addr).AsSlice()...)
}

// The probe accepts a full name only from the domain that lists this node.
func TestClusterDNSRejectsOtherDomain(t *testing.T) {
	addrs := map[string]string{"orders" + clusterDomain: new1, "broken" + clusterDomain: old1, "orders.corp.test.": "192.0.2.1", "fails.test.": ""}
	for _, c := range []struct {
		completion string
		joins      int
		accepted   bool
	}{
		{"orders" + clusterDomain, 1, true},
		{"broken" + clusterDomain, 2, true},
		{"orders.corp.test.", 1, false},
		{"fails.test.", 1, false},
		{"fails.test.", 2, false},
	} {
		seen := chubby.StartupStatus{Join: make([]string, c.joins), Waiting: []string{new1}}
		dns := clusterDNS{
			base:   &net.Resolver{Dial: nameServer{addrs, c.completion}.dial},
			status: func() chubby.Status { return chubby.Status{Startup: seen} },
		}
		if got, err := dns.LookupCNAME(t.Context(), "short-name"); (err == nil) != c.accepted || c.accepted && got != c.completion {
			t.Errorf("%+v: got %q and %v", c, got, err)
		}
	}
}

// A family without addresses has no pods, however the resolver reports that, but a failure is an error.
func TestLookUpPodsTellsNoPodsFromFailure(t *testing.T) {
	server := nameServer{addrs: map[string]string{"ready.test.": new1, "fails.test.": ""}}
	dns := clusterDNS{base: &net.Resolver{Dial: server.dial}}
	if !dns.newResolver(true).PreferGo {
		t.Fatal("the probe may use the C library's resolver, which hides failures")
	}
	for _, c := range []struct {
		family, name string
		pods         int
		fails        bool
	}{
		{"ip4", "ready.test.", 1, false},
		{"ip6", "ready.test.", 0, false},
		{"ip6", new1, 0, false}, // "no suitable address", as for a name in /etc/hosts
		{"ip4", "missing.test.", 0, false},
		{"ip4", "fails.test.", 0, true},
	} {
		if got, err := lookUpPods(t.Context(), dns, c.family, c.name); len(got) != c.pods || (err != nil) != c.fails {
			t.Errorf("%+v: got %v and %v", c, got, err)
		}
	}
}
