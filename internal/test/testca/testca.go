// Package testca issues TLS certificates for tests.
package testca

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net"
	"testing"
	"time"
)

// CA is a certificate authority whose certificates are valid from 1970, so also in virtual time.
type CA struct {
	Cert *x509.Certificate

	key                 *ecdsa.PrivateKey
	pool                *x509.CertPool // has the root CA
	intermediates       [][]byte       // the chain from this CA up to, but without, the root CA
	notBefore, notAfter time.Time      // the dates of the certificates that this CA issues
}

// New returns a root CA with a new key.
func New(tb testing.TB) *CA {
	tb.Helper()
	a := &CA{pool: x509.NewCertPool(), notBefore: time.Unix(0, 0), notAfter: time.Now().AddDate(100, 0, 0)}
	a.Cert, a.key = a.sign(tb, caTemplate("test"))
	a.pool.AddCert(a.Cert)
	return a
}

// Intermediate returns a new CA below a. Its certificates come with their chain.
func (a *CA) Intermediate(tb testing.TB) *CA {
	tb.Helper()
	child := *a
	child.Cert, child.key = a.sign(tb, caTemplate("below "+a.Cert.Subject.CommonName))
	child.intermediates = append([][]byte{child.Cert.Raw}, a.intermediates...)
	return &child
}

// WithDates returns a copy of the CA that issues certificates with the given dates.
func (a *CA) WithDates(notBefore, notAfter time.Time) *CA {
	dated := *a
	dated.notBefore, dated.notAfter = notBefore, notAfter
	return &dated
}

// Issue returns a config with a node's certificate for the names.
func (a *CA) Issue(tb testing.TB, names ...string) *tls.Config {
	tb.Helper()
	return a.IssueFor(tb, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, names...)
}

// IssueFor is like Issue, with the given extended key usage.
func (a *CA) IssueFor(tb testing.TB, usage []x509.ExtKeyUsage, names ...string) *tls.Config {
	tb.Helper()
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(2), KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usage}
	for _, n := range names {
		if ip := net.ParseIP(n); ip != nil {
			tmpl.IPAddresses = append(tmpl.IPAddresses, ip)
		} else {
			tmpl.DNSNames = append(tmpl.DNSNames, n)
		}
	}
	cert, key := a.sign(tb, tmpl)
	chain := append([][]byte{cert.Raw}, a.intermediates...)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: chain, PrivateKey: key}}, RootCAs: a.pool}
}

func caTemplate(name string) *x509.Certificate {
	return &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
}

// sign returns a certificate for a new key. The certificate is self-signed if the CA has none yet.
func (a *CA) sign(tb testing.TB, tmpl *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	tmpl.NotBefore, tmpl.NotAfter = a.notBefore, a.notAfter
	der, err := x509.CreateCertificate(rand.Reader, tmpl, cmp.Or(a.Cert, tmpl), &key.PublicKey, cmp.Or(a.key, key))
	if err != nil {
		tb.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		tb.Fatal(err)
	}
	return cert, key
}
