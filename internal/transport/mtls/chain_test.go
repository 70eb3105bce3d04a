package mtls

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/testca"
)

// A node reports the first expiry in its best chain, and verifies that chain only for a new leaf.
func TestValidityCoversTheChain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		hour := func(n int) time.Time { return began.Add(time.Duration(n) * time.Hour) }
		key := func(name string) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte(name), 32)) }
		issue := func(name, issuer string, from, until int) *x509.Certificate {
			der, err := x509.CreateCertificate(nil, &x509.Certificate{
				SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
				NotBefore: hour(from), NotAfter: hour(until), IsCA: name != "n", BasicConstraintsValid: true,
			}, &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}, key(name).Public(), key(issuer))
			if err != nil {
				t.Fatal(err)
			}
			return leafOf(&tls.Certificate{Certificate: [][]byte{der}})
		}
		type list = []*x509.Certificate
		leaf, old := issue("n", "a", -1, 100), issue("a", "a", -90, 5)
		for _, c := range []struct {
			name        string
			leaf        *x509.Certificate
			roots       list
			from, until int
		}{
			{"the CA ends first", leaf, list{old}, -90, 5},
			{"the leaf ends with its CA", issue("n", "a", -1, 5), list{old}, -1, 5},
			{"a short leaf of a short CA", issue("n", "a", 0, 1), list{issue("a", "a", -20, 4)}, 0, 1},
			{"an unused CA has expired", leaf, list{issue("b", "b", -9, -1), issue("a", "a", -9, 900)}, -1, 100},
			{"the CA was renewed", leaf, list{old, issue("a", "a", 0, 900)}, -1, 100},
			{"the CA was renewed late", leaf, list{issue("a", "a", 0, 900), issue("a", "a", -90, -2)}, -1, 100},
			{"the leaf was renewed after its CA had expired", leaf, list{issue("a", "a", -90, -2)}, -90, -2},
			{"the renewed CA is not valid at first", leaf, list{old, issue("a", "a", 1, 900)}, -1, 100},
		} {
			pool, verifications := x509.NewCertPool(), 0
			for _, root := range c.roots {
				pool.AddCertWithConstraint(root, func(list) error { verifications++; return nil })
			}
			o := new(ownCertificate)
			o.roots[0] = func() *x509.CertPool { return pool }
			get := func() (*tls.Certificate, error) {
				return &tls.Certificate{Certificate: [][]byte{c.leaf.Raw}, Leaf: c.leaf}, nil
			}
			o.fetchAndRecord(0, get)
			time.Sleep(8 * time.Minute) // the last case passes hour 1
			o.refresh()
			if got := o.firstToExpire(); !got.notBefore.Equal(hour(c.from)) || !got.notAfter.Equal(hour(c.until)) {
				t.Errorf("%s: valid from %v until %v", c.name, got.notBefore.Sub(began), got.notAfter.Sub(began))
			}
			verifications = 0
			o.fetchAndRecord(0, func() (*tls.Certificate, error) {
				return &tls.Certificate{Certificate: [][]byte{c.leaf.Raw}}, nil
			})
			if verifications > 0 {
				t.Errorf("%s: a handshake verified the same certificate again", c.name)
			}
		}
	})
}

// A node reports the expiry of an intermediate CA, before and after that time, in either pool.
func TestValidityCoversIntermediateCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now, root, unrelated := time.Now(), testca.New(t), testca.New(t).Issue(t).RootCAs
		for _, want := range []time.Time{now.Add(time.Hour), now.Add(-time.Hour)} {
			issuer := root.WithDates(now.AddDate(-1, 0, 0), want).Intermediate(t)
			server := issuer.WithDates(now, now.AddDate(1, 0, 0)).Issue(t, "n1")
			client := server.Clone()
			server.ClientCAs, client.RootCAs, client.ClientCAs = unrelated, unrelated, server.RootCAs
			for pool, conf := range map[string]*tls.Config{"RootCAs": server, "ClientCAs": client} {
				if _, got := mustSecurity(t, conf, nil, "n1").Validity(); !got.Equal(want) {
					t.Errorf("%s: got %v, want %v", pool, got, want)
				}
			}
		}
	})
}
