//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby/bench/internal/netns"
)

// This file is a DNS server for the pods of headless Services. It finds their addresses in the
// EndpointSlices of the API server.

const (
	domain = "svc.cluster.local"
	// resolvConf is what the kubelet gives to pods of the namespace default.
	resolvConf = "nameserver " + netns.BridgeAddr + "\n" +
		"search default." + domain + " " + domain + " cluster.local\n" +
		"options ndots:5\n"
)

// dnsServer responds to the pods' DNS queries. It may repeat a response for some time, as the
// caches of many clusters do.
type dnsServer struct {
	api   *api
	cache time.Duration

	mu    sync.Mutex
	known map[string]dnsRecord
}

// dnsRecord is the result of a lookup of one name.
type dnsRecord struct {
	addrs  []net.IP
	exists bool
	asked  time.Time
}

// serve responds to the queries that arrive on conn until ctx ends.
func (n *dnsServer) serve(ctx context.Context, wg *sync.WaitGroup, conn net.PacketConn) {
	wg.Go(func() {
		<-ctx.Done()
		conn.Close()
	})
	wg.Go(func() {
		for {
			question := make([]byte, 512)
			size, from, err := conn.ReadFrom(question)
			if err != nil {
				return
			}
			wg.Go(func() {
				name, end := parseQuestion(question[:size])
				if end == 0 {
					return
				}
				if r, err := n.lookup(ctx, name); err == nil { // after an error the resolver asks again
					_, _ = conn.WriteTo(buildAnswer(question[:end], r), from)
				}
			})
		}
	})
}

const (
	headerBytes = 12
	typeA       = 1
)

// parseQuestion returns the name in a DNS message with one question, and the offset at which the
// question ends. The offset is 0 if the message is malformed. See RFC 1035.
func parseQuestion(message []byte) (name string, end int) {
	var labels []string
	for end = headerBytes; end < len(message); {
		n := int(message[end])
		end++
		if n == 0 {
			end += 4 // the question's type and class
			if end > len(message) {
				return "", 0
			}
			return strings.Join(labels, "."), end
		}
		if end+n > len(message) {
			return "", 0
		}
		labels = append(labels, strings.ToLower(string(message[end:end+n])))
		end += n
	}
	return "", 0
}

// buildAnswer returns the DNS message that responds to a question.
func buildAnswer(question []byte, r dnsRecord) []byte {
	const noSuchName = 3
	addrs := r.addrs
	if binary.BigEndian.Uint16(question[len(question)-4:]) != typeA {
		addrs = nil
	}
	a := append([]byte(nil), question...)
	a[2], a[3] = 0x84|question[2]&1, 0x80 // the flags of an authoritative response
	if !r.exists {
		a[3] |= noSuchName
	}
	clear(a[4:headerBytes])
	a[5], a[7] = 1, byte(len(addrs))
	for _, addr := range addrs {
		a = append(a, 0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4) // a pointer to the question's name; TTL 0
		a = append(a, addr.To4()...)
	}
	return a
}

// lookup resolves service.default.svc.cluster.local and pod.service.default.svc.cluster.local.
func (n *dnsServer) lookup(ctx context.Context, name string) (dnsRecord, error) {
	n.mu.Lock()
	r, ok := n.known[name]
	n.mu.Unlock()
	if ok && time.Since(r.asked) < n.cache {
		return r, nil
	}
	r = dnsRecord{asked: time.Now()}
	service, ok := strings.CutSuffix(name, ".default."+domain)
	if !ok {
		return r, nil
	}
	host, of, ok := strings.Cut(service, ".")
	if ok {
		service = of
	} else {
		host = ""
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var slices struct {
		Items []struct {
			Endpoints []struct {
				Addresses  []string
				Hostname   string
				Conditions struct{ Ready *bool }
			}
		}
	}
	const endpointSlices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
	selector := "?labelSelector=kubernetes.io/service-name%3D" + service
	if err := n.api.get(ctx, endpointSlices+selector, &slices); err != nil {
		return r, err
	}
	for _, slice := range slices.Items {
		for _, e := range slice.Endpoints {
			if ready := e.Conditions.Ready; ready != nil && !*ready || host != "" && e.Hostname != host {
				continue
			}
			r.exists = true
			for _, addr := range e.Addresses {
				r.addrs = append(r.addrs, net.ParseIP(addr))
			}
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.known[name] = r
	return r, nil
}
