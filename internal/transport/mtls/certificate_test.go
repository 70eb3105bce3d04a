package mtls

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"testing"
	"time"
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

	fixed := &ownCertificate{}
	fixed.observe(&tls.Config{Certificates: []tls.Certificate{until(9), until(5)}})
	want(fixed, "the first of two ends", at(5))
	want(&ownCertificate{}, "there is none", time.Time{})

	given, fault := until(3), error(nil)
	conf := &tls.Config{
		Certificates:         []tls.Certificate{until(1)}, // never presented, so its expiry is ignored
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &given, fault },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &given, fault },
	}
	o := &ownCertificate{}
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
