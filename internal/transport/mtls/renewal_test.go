package mtls

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/config/credential"
	"github.com/chubbygo/chubby/internal/test/testca"
)

// renewalFiles is a process that reads its certificate and its CAs from files.
type renewalFiles struct {
	t        *testing.T
	cert, ca string
	version  int64
	conf     *tls.Config
	warnings []error // from package credential
	security *Security
	log      strings.Builder
}

func newRenewalFiles(t *testing.T, id string, ca *testca.CA, first *tls.Config) *renewalFiles {
	f := &renewalFiles{t: t, cert: filepath.Join(t.TempDir(), "cert"), ca: filepath.Join(t.TempDir(), "ca")}
	f.trust(ca)
	f.renew(first)
	f.start(id)
	return f
}

// start reads the files as a new process does.
func (f *renewalFiles) start(id string) {
	var err error
	f.conf, err = credential.TLS(f.cert, f.cert, f.ca, func(err error) { f.warnings = append(f.warnings, err) })
	if err == nil {
		f.security, err = New(f.conf, Secrets{}, id, slog.New(slog.NewTextHandler(&f.log, nil)))
	}
	if err != nil {
		f.t.Fatal(err)
	}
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

// newBulkyCA returns a CA with a long name, which stands for a bundle. The CA cannot issue certificates.
func newBulkyCA(t *testing.T, nameBytes int) *testca.CA {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: strings.Repeat("x", nameBytes)},
		IsCA: true, BasicConstraintsValid: true,
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &testca.CA{Cert: leafOf(&tls.Certificate{Certificate: [][]byte{der}})}
}

// accept runs dial on one end of a connection, and returns the error of the member's handshake on the other.
func (f *renewalFiles) accept(dial func(net.Conn)) error {
	near, far := net.Pipe()
	near.SetDeadline(time.Now().Add(time.Minute)) // a pipe has no buffer, so a failed handshake can block both ends
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer far.Close()
		dial(far)
	}()
	_, _, err := f.security.Handshake(near, false)
	near.Close()
	<-done
	return err
}

// asPeer returns a dialer for accept that makes chubby's own handshake.
func asPeer(t *testing.T, issued *tls.Config) func(net.Conn) {
	peer := mustSecurity(t, issued, nil, "")
	return func(conn net.Conn) { peer.Handshake(conn, true) }
}

// asPlainClient returns a dialer for accept that verifies nothing, and reads a handshake of any size.
func asPlainClient(issued *tls.Config) func(net.Conn) {
	return func(conn net.Conn) {
		// Read also takes the member's refusal, which comes after the client's part of the handshake.
		tls.Client(conn, &tls.Config{
			InsecureSkipVerify:   true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &issued.Certificates[0], nil },
		}).Read(make([]byte, 1))
	}
}

// connect makes the member present its certificate to a client of ca.
func (f *renewalFiles) connect(ca *testca.CA) {
	f.t.Helper()
	if err := f.accept(asPlainClient(ca.Issue(f.t, "client"))); err != nil {
		f.t.Fatal(err)
	}
}

// wantLogged lets the process refresh its certificate twice, and checks all that it has logged since
// the last call. want has a part of each line.
func (f *renewalFiles) wantLogged(want ...string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*certificateRefreshInterval+time.Second)
	defer cancel()
	f.security.RunRefresh(ctx)
	got := slices.Collect(strings.Lines(f.log.String()))
	if !slices.EqualFunc(got, want, strings.Contains) {
		f.t.Errorf("got the log %q, want %q", got, want)
	}
	f.log.Reset()
}

// A member keeps its previous CAs and warns if added CAs do not fit into a handshake, so its peers can
// connect with a file of any size.
func TestMemberKeepsCAsThatFitIntoHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := testca.New(t)
		own, peer := ca.Issue(t, "n0"), asPeer(t, ca.Issue(t, "client"))
		for nameBytes := 13_000; nameBytes < 17_000; nameBytes += 200 {
			f := newRenewalFiles(t, "n0", ca, own)
			f.trust(ca, newBulkyCA(t, nameBytes))
			if err := f.accept(peer); err != nil {
				t.Fatalf("a name of %d bytes: %v", nameBytes, err)
			}
			warned := strings.Contains(f.log.String(), "fewer CAs")
			if nameBytes <= 13_600 && warned || nameBytes > maxCredentialBytes && !warned {
				t.Errorf("a name of %d bytes: got the log %q", nameBytes, &f.log)
			}
		}
	})
}

// A member keeps its certificate and warns if a bundle is appended to the renewed one.
func TestMemberKeepsChainThatFitsIntoHandshake(t *testing.T) {
	ca := testca.New(t)
	first, renewed := ca.Issue(t, "n0"), ca.Issue(t, "n0")
	chain := &renewed.Certificates[0].Certificate
	*chain = append(*chain, newBulkyCA(t, maxHandshakeBytes/2).Cert.Raw)
	f := newRenewalFiles(t, "n0", ca, first)
	f.renew(renewed)
	f.wantPresented(first)
	if w := f.warnings; len(w) != 1 || !errors.Is(w[0], credential.ErrNotRenewed) || !errors.Is(w[0], fault.ErrTooLarge) {
		t.Errorf("got warnings %v, want one about the size", w)
	}
}

// A member refuses a CA from the first handshake after its removal, whatever else is wrong with the file.
func TestMemberNeverTrustsRemovedCA(t *testing.T) {
	own, other, bundle := testca.New(t), testca.New(t), newBulkyCA(t, maxHandshakeBytes)
	type file = []*testca.CA
	for name, c := range map[string]struct {
		versions []file // the last version lacks the removed CA, and begins with one that stays
		removed  *testca.CA
	}{
		"CA of clients":                    {[]file{{own, other}, {own}}, other},
		"CA of clients, file grows":        {[]file{{own, other}, {own, bundle}}, other},
		"CA of clients, file has grown":    {[]file{{own, other}, {own, other, bundle}, {own, bundle}}, other},
		"member's own CA":                  {[]file{{own, other}, {other}}, own},
		"member's own CA, file grows":      {[]file{{own, other}, {other, bundle}}, own},
		"member's own CA, file has grown":  {[]file{{own, other}, {own, other, bundle}, {other, bundle}}, own},
		"member's own CA, which was alone": {[]file{{own}, {other, bundle}}, own},
	} {
		t.Run(name, func(t *testing.T) {
			f := newRenewalFiles(t, "n0", own, own.Issue(t, "n0"))
			for _, cas := range c.versions {
				f.trust(cas...)
				err := f.accept(asPlainClient(c.removed.Issue(t, "client")))
				if want := slices.Contains(cas, c.removed); want && err != nil || !want && !IsUntrusted(err) {
					t.Fatalf("the CA is in the file: %t; its client gets %v", want, err)
				}
			}
			stays := c.versions[len(c.versions)-1][0]
			if err := f.accept(asPlainClient(stays.Issue(t, "client"))); err != nil {
				t.Errorf("a client of the remaining CA gets %v", err)
			}
		})
	}
}

// Without a further handshake, a member warns once each time that its files stop working together.
func TestMemberWarnsOfFilesThatDoNotWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, other := testca.New(t), testca.New(t)
		f := newRenewalFiles(t, "n0", own, own.Issue(t, "n0"))
		f.connect(own)
		for range 2 {
			f.trust(other)
			f.wantLogged(unverifiedMessage)
			f.trust(own, newBulkyCA(t, maxHandshakeBytes))
			f.wantLogged(tooLargeMessage)
			f.trust(own)
			f.wantLogged()
		}
		if len(f.warnings) > 0 {
			t.Errorf("got warnings %v, want none about single certificates", f.warnings)
		}
	})
}

// A member that starts with too many CAs says so at once and still takes more, while a remote client
// has no such limit.
func TestMemberWarnsOfLargeCAFileAtStart(t *testing.T) {
	ca, added, bundle := testca.New(t), testca.New(t), newBulkyCA(t, maxHandshakeBytes)
	for id, wantWarning := range map[string]bool{"n0": true, "": false} {
		f := newRenewalFiles(t, id, ca, ca.Issue(t, "n0"))
		f.trust(ca, bundle)
		f.start(id)
		if got := f.log.String(); strings.Contains(got, tooLargeMessage) != wantWarning {
			t.Errorf("ID %q: got the log %q, want a warning: %t", id, got, wantWarning)
		}
		f.trust(ca, bundle, added)
		if err := f.accept(asPlainClient(added.Issue(t, "client"))); err != nil {
			t.Errorf("ID %q: a client of an added CA gets %v", id, err)
		}
	}
}

// A member logs no warning while its CA is replaced in the three steps of docs/security.md.
func TestChangeOfCACausesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, next := testca.New(t), testca.New(t)
		f := newRenewalFiles(t, "n0", old, old.Issue(t, "n0"))
		f.connect(old)
		f.trust(old, next)
		f.wantLogged()
		f.renew(next.Issue(t, "n0"))
		f.wantLogged()
		f.trust(next)
		f.wantLogged()
		if len(f.warnings) > 0 {
			t.Errorf("got warnings %v, want none", f.warnings)
		}
	})
}

// A node that is alone may work with a certificate that members would refuse, so its start causes no warning.
func TestStartWithCertificateForAnotherNameCausesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := testca.New(t)
		f := newRenewalFiles(t, "n0", ca, ca.Issue(t, "orders"))
		f.connect(ca)
		f.wantLogged()
	})
}

// A member whose files count as too large, but may still work, keeps refusing a certificate from a wrong CA.
func TestMemberWithLargeFilesStillChecksRenewal(t *testing.T) {
	ca := testca.New(t)
	first := ca.Issue(t, "n0")
	f := newRenewalFiles(t, "n0", ca, first)
	f.trust(ca, newBulkyCA(t, maxCredentialBytes))
	f.start("n0")
	f.renew(testca.New(t).Issue(t, "n0"))
	f.wantPresented(first)
}

// A node that has never presented its certificate does not read it again, and so does not warn that the
// previous one lacks its CA.
func TestUnusedCertificateCausesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, next := testca.New(t), testca.New(t)
		f := newRenewalFiles(t, "n0", old, old.Issue(t, "n0"))
		f.renew(next.Issue(t, "n0"))
		f.trust(next)
		f.wantLogged()
	})
}

// Files that count as too large may still work, so that warning must not hide the removal of the member's CA.
func TestMemberWithLargeFilesWarnsOfRemovedCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, bundle := testca.New(t), newBulkyCA(t, maxCredentialBytes)
		f := newRenewalFiles(t, "n0", own, own.Issue(t, "n0"))
		f.trust(own, bundle)
		f.start("n0")
		f.connect(own)
		f.wantLogged(tooLargeMessage)
		f.trust(bundle)
		f.wantLogged(unverifiedMessage)
	})
}

// A member counts the length that TLS sends before each name of a CA, so the limit also holds for a
// file with very many short names.
func TestSizeCheckCountsLengthOfEachName(t *testing.T) {
	cas := x509.NewCertPool()
	names := 0
	for i := range 100 {
		ca := newBulkyCA(t, 1+i).Cert
		cas.AddCert(ca)
		names += 2 + len(ca.RawSubject)
	}
	member := memberFiles{sendsNames: true}
	for excess, want := range []error{nil, fault.ErrTooLarge} {
		cert := &tls.Certificate{Certificate: [][]byte{make([]byte, maxCredentialBytes-names-2+excess)}}
		if err := member.checkSize(cert, cas); !errors.Is(err, want) {
			t.Errorf("%d bytes above the limit: got %v, want %v", excess, err, want)
		}
	}
}

// A member with ClientCAs of its own does not send the names in its CA file, so that file may be large.
func TestMemberWithOwnClientCAsTakesLargeCAFile(t *testing.T) {
	ca := testca.New(t)
	own := ca.Issue(t, "n0")
	f := newRenewalFiles(t, "n0", ca, own)
	f.trust(ca, newBulkyCA(t, maxHandshakeBytes))
	conf, err := credential.TLS(f.cert, f.cert, f.ca, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	conf.ClientCAs = own.RootCAs
	if f.security, err = New(conf, Secrets{}, "n0", slog.New(slog.NewTextHandler(&f.log, nil))); err != nil {
		t.Fatal(err)
	}
	if err := f.accept(asPeer(t, ca.Issue(t, "client"))); err != nil || f.log.Len() > 0 {
		t.Errorf("got %v and the log %q, want a handshake without a warning", err, &f.log)
	}
}

// A member whose files count as too large, but may still work, takes a valid renewal. Its certificate
// would otherwise expire.
func TestMemberWithLargeFilesTakesValidRenewal(t *testing.T) {
	ca := testca.New(t)
	first, renewed := ca.Issue(t, "n0"), ca.Issue(t, "n0")
	f := newRenewalFiles(t, "n0", ca, first)
	f.trust(ca, newBulkyCA(t, maxCredentialBytes))
	f.start("n0")
	f.wantPresented(first)
	f.renew(renewed)
	f.wantPresented(renewed)
}
