// Package attack lets strangers loose on cells of its own: on loopback, and bounded in number and time.
// The attacks must change neither the Raft leader, the term nor the keys, and goroutines and memory must
// return to their baseline.
package attack

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

var secret = []byte("0123456789abcdef0123456789abcdef")

// heartbeat is long, so that a busy machine alone changes no leader.
const heartbeat = time.Second

// openCell gives three members over TCP on loopback. The last one has a directory and can come back.
func openCell(t *testing.T) (nodes []*chubby.Node, options []chubby.Options) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for i := range 3 {
		o := chubby.Options{ID: fmt.Sprint("n", i), Listen: "127.0.0.1:0", Secret: secret, HeartbeatTimeout: heartbeat}
		if i > 0 {
			o.Join = []string{addressOf(ctx, t, nodes[0], "n0")}
		}
		if i == 2 {
			o.Dir = t.TempDir()
		}
		n, err := chubby.Open(o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		if err := n.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
		if i > 0 {
			if err := nodes[0].AddVoter(ctx, o.ID, addressOf(ctx, t, nodes[0], o.ID)); err != nil {
				t.Fatal(err)
			}
		}
		nodes, options = append(nodes, n), append(options, o)
	}
	return nodes, options
}

func addressOf(ctx context.Context, t *testing.T, n *chubby.Node, id string) string {
	t.Helper()
	members, err := n.Members(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range members {
		if m.ID == id {
			return m.Addr
		}
	}
	t.Fatalf("no member %s", id)
	return ""
}

// usage is what this process uses.
type usage struct {
	goroutines int
	bytes      int64 // heap and stacks
}

func measure() usage {
	runtime.GC()
	runtime.GC() // what finalizers let go
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return usage{runtime.NumGoroutine(), int64(m.HeapAlloc + m.StackInuse)}
}

// settles waits until this process uses no more than before, give or take what a running cell does by itself.
func settles(t *testing.T, before usage) {
	t.Helper()
	var now usage
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if now = measure(); now.goroutines <= before.goroutines+20 && now.bytes <= before.bytes+8<<20 {
			return
		}
	}
	t.Errorf("%+v are in use, %+v were before", now, before)
}

// authority is a certificate authority.
type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pool *x509.CertPool
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	a := &authority{pool: x509.NewCertPool()}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	a.cert, a.key = template, nil
	pair := a.issue(t, template)
	a.cert, a.key = pair.Leaf, pair.PrivateKey.(*ecdsa.PrivateKey)
	a.pool.AddCert(a.cert)
	return a
}

// issue signs a certificate; without a key yet, by itself.
func (a *authority) issue(t *testing.T, template *x509.Certificate) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	signer := a.key
	if signer == nil {
		signer = key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, signer)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
}

// certificate gives one for name that is valid until end.
func (a *authority) certificate(t *testing.T, name string, end time.Time, usage ...x509.ExtKeyUsage) tls.Certificate {
	t.Helper()
	return a.issue(t, &x509.Certificate{
		SerialNumber: big.NewInt(2), DNSNames: []string{name}, NotBefore: end.Add(-30 * time.Minute), NotAfter: end,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usage,
	})
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.DialTimeout("tcp", addr, 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	return c
}
