package mtls

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/testca"
)

// A node reports the expiry of the certificate that it currently presents, also after a renewal.
func TestNodeReportsExpiryOfCurrentCertificate(t *testing.T) {
	at := func(day int) time.Time { return time.Date(2030, 1, day, 0, 0, 0, 0, time.UTC) }
	until := func(day int) tls.Certificate { return tls.Certificate{Leaf: &x509.Certificate{NotAfter: at(day)}} }
	want := func(o *ownCertificate, what string, end time.Time) {
		t.Helper()
		if got := o.firstToExpire().notAfter; !got.Equal(end) {
			t.Errorf("%s: %v, want %v", what, got, end)
		}
	}

	noRoots := [2]func() *x509.CertPool{x509.NewCertPool, x509.NewCertPool}
	fixed := &ownCertificate{roots: noRoots}
	fixed.observe(&tls.Config{Certificates: []tls.Certificate{until(9), until(5)}})
	want(fixed, "the first of two ends", at(5))
	want(&ownCertificate{}, "there is none", time.Time{})

	given, fault := until(3), error(nil)
	conf := &tls.Config{
		ServerName:           "orders",
		Certificates:         []tls.Certificate{until(1)}, // not presented to peers with a ServerName, so its expiry is ignored
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &given, fault },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &given, fault },
	}
	o := &ownCertificate{roots: noRoots}
	o.observe(conf)
	want(o, "nobody has asked", time.Time{})
	o.refresh()
	if c, err := conf.GetClientCertificate(&tls.CertificateRequestInfo{}); c != &given || err != nil {
		t.Fatalf("the user's function gave %v, %v", c, err)
	}
	want(o, "a stream began", at(3))
	given = until(30)
	want(o, "it was renewed, and nobody looked", at(3))
	o.refresh()
	want(o, "somebody looked", at(30))
	fault = errors.New("no such file")
	o.refresh()
	want(o, "the function fails", at(30))
	fault, given = nil, until(20)
	if _, err := conf.GetCertificate(&tls.ClientHelloInfo{}); err != nil {
		t.Fatal(err)
	}
	want(o, "the other side has another", at(20))
}

// setCallbacks gives conf both certificate callbacks, and keeps its Certificates.
func setCallbacks(conf *tls.Config, asServer, asClient *tls.Certificate) {
	conf.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return asServer, nil }
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return asClient, nil }
}

// fetchServedCertificate connects a peer to node, and returns the certificate that the peer gets.
func fetchServedCertificate(t *testing.T, node *Security, peer *tls.Config) *x509.Certificate {
	t.Helper()
	here, there := net.Pipe()
	var server sync.WaitGroup
	defer server.Wait()
	defer here.Close()
	if err := here.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	server.Go(func() {
		defer there.Close()
		if _, _, err := node.Handshake(there, false); err != nil {
			t.Error(err)
		}
	})
	_, served, err := mustSecurity(t, peer, nil, "n1").Handshake(here, true)
	if err != nil {
		t.Fatal(err)
	}
	return served
}

// A node with Certificates beside both callbacks reports the expiry of the certificate that its peer gets.
func TestStaticCertificateCountsIfServed(t *testing.T) {
	ca, soon := testca.New(t), time.Now().AddDate(0, 0, 3).Truncate(time.Second)
	renewed := &ca.Issue(t, "n0").Certificates[0]
	for _, test := range []struct {
		name, ownServerName, peerServerName string
		fromCallback                        *tls.Certificate
		staticBefore, staticAfter           bool // whether Certificates counts before and after the handshake
	}{
		{"no server names", "", "", renewed, true, true},
		{"all send a server name", "orders", "orders", renewed, false, false},
		{"the peer sends none", "orders", "", renewed, false, true},
		{"an IP address is not sent", "127.0.0.1", "127.0.0.1", renewed, false, true},
		{"the callback returns nil", "orders", "orders", nil, false, true},
	} {
		own, peer := ca.WithDates(time.Unix(0, 0), soon).Issue(t, "n0"), ca.Issue(t, "n1")
		own.ServerName, peer.ServerName = test.ownServerName, test.peerServerName
		setCallbacks(own, test.fromCallback, renewed)
		node := mustSecurity(t, own, nil, "n0")
		if _, ends := node.Validity(); ends.Equal(soon) != test.staticBefore {
			t.Errorf("%s: got the expiry %v before any handshake, want static = %t", test.name, ends, test.staticBefore)
		}
		served := fetchServedCertificate(t, node, peer).NotAfter
		if _, ends := node.Validity(); !ends.Equal(served) || served.Equal(soon) != test.staticAfter {
			t.Errorf("%s: the node reports %v and serves %v, want static = %t for both", test.name, ends, served, test.staticAfter)
		}
	}
}

// A node that shares its tls.Config with an HTTPS server gives its peers the cell's certificate from
// Certificates, and not the one that GetCertificate has for browsers.
func TestConfigSharedWithHTTPSServesCellCertificate(t *testing.T) {
	private, public := testca.New(t), testca.New(t)
	own := private.Issue(t, "n0")
	setCallbacks(own, &public.Issue(t, "www.example.com").Certificates[0], &own.Certificates[0])
	served := fetchServedCertificate(t, mustSecurity(t, own, nil, "n0"), private.Issue(t, "n1"))
	if got := served.DNSNames[0]; got != "n0" {
		t.Errorf("got a certificate for %s, want one for n0", got)
	}
}
