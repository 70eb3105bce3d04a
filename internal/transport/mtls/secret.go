package mtls

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"fmt"
	"math/big"
	"net/url"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// securityFromSecret makes the node its own leaf certificate, under a CA that all holders of the
// secret can derive. Every process that has the secret is trusted as a member.
func securityFromSecret(secret []byte, id string) (*Security, error) {
	if len(secret) < minSecretBytes {
		return nil, fmt.Errorf("%w: Secret has %d bytes; use at least %d random ones",
			fault.ErrBadOptions, len(secret), minSecretBytes)
	}
	seed, err := hkdf.Key(sha256.New, secret, nil, "chubby cell authority 1", ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("deriving the cell's authority: %w", err)
	}
	authority := ed25519.NewKeyFromSeed(seed)
	// A secret does not expire and clocks may be wrong, so this release ignores the clock. Earlier
	// releases check it, so the validity is very long.
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "chubby cell"},
		NotBefore:             time.Date(1990, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:              time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, authority.Public(), authority)
	if err != nil {
		return nil, fmt.Errorf("making the cell's authority: %w", err)
	}
	root, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("making the cell's authority: %w", err)
	}
	leaf, err := newLeafCertificate(root, authority, id)
	if err != nil {
		return nil, fmt.Errorf("making the node's certificate: %w", err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(root)
	// Verify at a fixed time, because a machine without a hardware clock starts in 1970.
	valid := func() time.Time { return root.NotBefore.AddDate(1, 0, 0) }
	s := newMutualTLS(&tls.Config{
		Certificates: []tls.Certificate{leaf},
		RootCAs:      pool,
		ClientCAs:    pool,
		Time:         valid,
	}, nil)
	s.fromSecret = true
	return s, s.enableResumption(secret, id)
}

func newLeafCertificate(root *x509.Certificate, authority ed25519.PrivateKey, id string) (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	serial := make([]byte, 16)
	if _, err := rand.Read(serial); err != nil {
		return tls.Certificate{}, err
	}
	serial[0] = serial[0]&0x7f | 0x40 // positive and of full length
	template := &x509.Certificate{
		SerialNumber: new(big.Int).SetBytes(serial),
		Subject:      pkix.Name{CommonName: "chubby node"},
		NotBefore:    root.NotBefore,
		NotAfter:     root.NotAfter,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if id != "" {
		template.URIs = []*url.URL{{Scheme: nodeURIScheme, Opaque: hex.EncodeToString([]byte(id))}}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, root, public, authority)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, nil
}
