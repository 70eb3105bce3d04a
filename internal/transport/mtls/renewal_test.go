package mtls

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/config/credential"
	"github.com/chubbygo/chubby/internal/test/testca"
)

// renewalFiles is a process that reads its certificate and its CAs from files.
type renewalFiles struct {
	t        *testing.T
	cert, ca string
	version  int64
	conf     *tls.Config
	warnings []error
}

func newRenewalFiles(t *testing.T, id string, ca *testca.CA, first *tls.Config) *renewalFiles {
	f := &renewalFiles{t: t, cert: filepath.Join(t.TempDir(), "cert"), ca: filepath.Join(t.TempDir(), "ca")}
	f.trust(ca)
	f.renew(first)
	var err error
	f.conf, err = credential.TLS(f.cert, f.cert, f.ca, func(err error) { f.warnings = append(f.warnings, err) })
	if err == nil {
		_, err = New(f.conf, Secrets{}, id, slog.New(slog.DiscardHandler))
	}
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// write gives each version its own modification time, because the file system's clock may be coarse.
func (f *renewalFiles) write(name string, blocks ...*pem.Block) {
	var text []byte
	for _, b := range blocks {
		text = append(text, pem.EncodeToMemory(b)...)
	}
	f.version += 10
	if err := errors.Join(os.WriteFile(name, text, 0o600), os.Chtimes(name, time.Time{}, time.Unix(1e9+f.version, 0))); err != nil {
		f.t.Fatal(err)
	}
}

func (f *renewalFiles) trust(list ...*testca.CA) {
	var blocks []*pem.Block
	for _, ca := range list {
		blocks = append(blocks, &pem.Block{Type: "CERTIFICATE", Bytes: ca.Cert.Raw})
	}
	f.write(f.ca, blocks...)
}

func (f *renewalFiles) renew(issued *tls.Config) {
	c := issued.Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		f.t.Fatal(err)
	}
	var blocks []*pem.Block
	for _, der := range c.Certificate {
		blocks = append(blocks, &pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	f.write(f.cert, append(blocks, &pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
}

func (f *renewalFiles) wantPresented(issued *tls.Config) {
	f.t.Helper()
	client, clientErr := f.conf.GetClientCertificate(nil)
	server, serverErr := f.conf.GetCertificate(nil)
	err := errors.Join(clientErr, serverErr)
	if err != nil || client != server || !bytes.Equal(server.Certificate[0], issued.Certificates[0].Certificate[0]) {
		f.t.Fatalf("the wrong certificate is presented (error %v, warnings %v)", err, f.warnings)
	}
}

// A member keeps its working certificate and warns once if its peers would refuse the renewal, while a
// remote client takes any renewal.
func TestMemberRefusesUnusableRenewal(t *testing.T) {
	const id = "n0.orders"
	ca := testca.New(t)
	intermediate := ca.Intermediate(t)
	leafOnly := intermediate.Issue(t, id)
	leafOnly.Certificates[0].Certificate = leafOnly.Certificates[0].Certificate[:1]
	inYears := func(n int) time.Time { return time.Now().AddDate(n, 0, 0) }
	for cause, bad := range map[string]*tls.Config{
		"clientAuth":        ca.IssueFor(t, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, id),
		"serverAuth":        ca.IssueFor(t, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, id),
		"not for node":      ca.Issue(t, "n1.orders"),
		"unknown authority": testca.New(t).Issue(t, id),
		"intermediate CAs":  leafOnly,
		"has expired":       ca.WithDates(inYears(-2), inYears(-1)).Issue(t, id),
		"not yet valid":     ca.WithDates(inYears(1), inYears(2)).Issue(t, id),
	} {
		first := ca.Issue(t, id)
		member := newRenewalFiles(t, id, ca, first)
		member.renew(bad)
		member.wantPresented(first)
		for _, good := range []*tls.Config{ca.Issue(t, "other", id), ca.Issue(t, "*.orders"), intermediate.Issue(t, id)} {
			member.renew(good)
			member.wantPresented(good)
		}
		if w := member.warnings; len(w) != 1 || !errors.Is(w[0], credential.ErrNotRenewed) || !strings.Contains(w[0].Error(), cause) {
			t.Errorf("got warnings %v, want one with %q", w, cause)
		}

		client := newRenewalFiles(t, "", ca, first)
		client.renew(bad)
		client.wantPresented(bad)
	}
}

// A member takes a refused renewal once it trusts the renewal's CA, or no longer trusts the old CA.
func TestRefusedRenewalIsCheckedAgain(t *testing.T) {
	old, next := testca.New(t), testca.New(t)
	first, renewed := old.Issue(t, "n0"), next.Issue(t, "n0")
	for _, trusted := range [][]*testca.CA{{old, next}, {testca.New(t)}} {
		f := newRenewalFiles(t, "n0", old, first)
		f.renew(renewed)
		f.wantPresented(first)
		f.trust(trusted...)
		f.wantPresented(renewed)
	}
}
