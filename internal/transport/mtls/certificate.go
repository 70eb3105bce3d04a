package mtls

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
)

// certificateRefreshInterval is how often the user's certificate callbacks are called again. While
// all streams stay open no handshake calls them, so the node would not notice a renewed
// certificate.
const certificateRefreshInterval = time.Minute

// ownCertificate records the validity and the names of this node's own certificates. The zero value
// knows no certificate.
type ownCertificate struct {
	staticValidity validity // of the certificate in tls.Config.Certificates that expires first
	staticNames    []string // the names in all of tls.Config.Certificates, unless both callbacks are set
	hasCallbacks   bool     // the configuration has GetCertificate or GetClientCertificate

	// roots return the CAs that this node trusts now for servers (index 0) and for clients (index 1).
	// Members trust the same CAs, so peers verify this node's certificates with these too.
	roots [2]func() *x509.CertPool

	// presentsStatic says that some peer gets a certificate from tls.Config.Certificates. Even with both
	// callbacks, crypto/tls serves one if the peer sends no server name, or if GetCertificate returns nil.
	presentsStatic atomic.Bool

	mu           sync.Mutex
	lastRequests [2]certificateRequest // index 0 is for this node as server, 1 as client
}

// certificateRequest is the last successful call of one of the user's certificate callbacks, with
// the validity and the names of the certificate that it returned.
type certificateRequest struct {
	fetch    func() (*tls.Certificate, error)
	leaf     *x509.Certificate
	validity validity
	names    []string
}

// validity is the period in which a certificate is valid.
type validity struct{ notBefore, notAfter time.Time }

// observe records the certificates in conf, and wraps its certificate callbacks to record what they
// return.
func (o *ownCertificate) observe(conf *tls.Config) {
	o.hasCallbacks = conf.GetCertificate != nil || conf.GetClientCertificate != nil
	if serve := conf.GetCertificate; serve != nil {
		conf.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			c, err := o.fetchAndRecord(0, func() (*tls.Certificate, error) { return serve(hello) })
			if c == nil && err == nil {
				o.presentsStatic.Store(true)
			}
			return c, err
		}
	}
	if present := conf.GetClientCertificate; present != nil {
		conf.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return o.fetchAndRecord(1, func() (*tls.Certificate, error) { return present(request) })
		}
	}
	hasBothCallbacks := conf.GetCertificate != nil && conf.GetClientCertificate != nil
	// If this node sends no server name, expect the same of its peers. Waiting for their handshakes
	// would be too late, because the first may come with the next Raft election.
	o.presentsStatic.Store(!hasBothCallbacks || conf.ServerName == "")
	for i := range conf.Certificates {
		for _, roots := range o.roots {
			o.staticValidity = earlierExpiry(o.staticValidity, validityOf(&conf.Certificates[i], roots()))
		}
		if !hasBothCallbacks { // Otherwise the callbacks alone decide which wildcard the node accepts.
			o.staticNames = append(o.staticNames, CertificateNames(leafOf(&conf.Certificates[i]))...)
		}
	}
}

// recordServerName takes the server name that an authenticated peer has sent to this node.
func (o *ownCertificate) recordServerName(name string) {
	if name == "" {
		o.presentsStatic.Store(true)
	}
}

// fetchAndRecord calls one of the user's certificate callbacks, and records the certificate that it
// returns.
func (o *ownCertificate) fetchAndRecord(side int, get func() (*tls.Certificate, error)) (*tls.Certificate, error) {
	c, err := get()
	if err == nil && c != nil {
		o.mu.Lock()
		q := o.lastRequests[side]
		o.mu.Unlock()
		q.fetch = get
		if leaf := leafOf(c); q.leaf == nil || !leaf.Equal(q.leaf) { // saves each handshake a verification
			q.leaf, q.validity, q.names = leaf, validityOf(c, o.roots[side]()), CertificateNames(leaf)
		}
		o.mu.Lock()
		o.lastRequests[side] = q
		o.mu.Unlock()
	}
	return c, err
}

// refresh calls each of the user's certificate callbacks again, with its last argument.
func (o *ownCertificate) refresh() {
	for side := range o.lastRequests {
		o.mu.Lock()
		o.lastRequests[side].leaf = nil // the CAs may have changed
		q := o.lastRequests[side]
		o.mu.Unlock()
		if q.fetch != nil {
			o.fetchAndRecord(side, q.fetch) // after an error the last certificate stays on record
		}
	}
}

// presents reports whether one of the user's callbacks has last returned c.
func (o *ownCertificate) presents(c *tls.Certificate) bool {
	leaf := leafOf(c)
	o.mu.Lock()
	defer o.mu.Unlock()
	return leaf.Equal(o.lastRequests[0].leaf) || leaf.Equal(o.lastRequests[1].leaf)
}

// firstToExpire returns the validity of the presented certificate that expires first, or zero if none
// is known.
func (o *ownCertificate) firstToExpire() validity {
	o.mu.Lock()
	defer o.mu.Unlock()
	first := earlierExpiry(o.lastRequests[0].validity, o.lastRequests[1].validity)
	if o.presentsStatic.Load() {
		return earlierExpiry(o.staticValidity, first)
	}
	return first
}

// earlierExpiry returns the validity that ends first. A zero end means never.
func earlierExpiry(a, b validity) validity {
	if a.notAfter.IsZero() || !b.notAfter.IsZero() && b.notAfter.Before(a.notAfter) {
		return b
	}
	return a
}

// validityOf returns the validity of c, or of one of its CAs if that expires first. Of several
// chains, the one that lasts longest counts, because a peer needs only one.
func validityOf(c *tls.Certificate, roots *x509.CertPool) validity {
	leaf := leafOf(c)
	if leaf == nil {
		return validity{} // a handshake will report what is wrong with the certificate
	}
	presented, _ := x509.ParseCertificates(bytes.Join(c.Certificate, nil)) // without a chain, the leaf counts
	chains, err := verifyChains(presented, roots, nil, x509.ExtKeyUsageAny)
	var best validity
	if invalid := new(x509.CertificateInvalidError); errors.As(err, invalid) && invalid.Reason == x509.Expired {
		best = validity{invalid.Cert.NotBefore, invalid.Cert.NotAfter}
	}
	for _, chain := range chains {
		var first validity
		for _, link := range chain {
			first = earlierExpiry(first, validity{link.NotBefore, link.NotAfter})
		}
		if first.notAfter.After(best.notAfter) {
			best = first
		}
	}
	return earlierExpiry(validity{leaf.NotBefore, leaf.NotAfter}, best)
}

// Validity returns the validity of the certificate by which this node proves its identity, or of its
// CA if that expires first. It returns zero times if s is nil, or if the node has no certificate that
// expires or has not been asked for one yet.
func (s *Security) Validity() (from, ends time.Time) {
	if s == nil {
		return from, ends
	}
	first := s.ownCert.firstToExpire()
	return first.notBefore, first.notAfter
}

// ClientValidity is like Validity for a process that only dials. With GetClientCertificate, such a
// process never presents tls.Config.Certificates. s must not be nil.
func (s *Security) ClientValidity() (from, ends time.Time) {
	o := s.ownCert
	o.mu.Lock()
	defer o.mu.Unlock()
	v := cmp.Or(o.lastRequests[1].validity, o.staticValidity)
	return v.notBefore, v.notAfter
}

// Refresh calls the user's certificate callbacks now, instead of waiting for RunRefresh.
func (s *Security) Refresh() { s.ownCert.refresh() }

// NeedsRefresh reports whether the certificate may be renewed, so that RunRefresh has work to do.
func (s *Security) NeedsRefresh() bool { return s != nil && s.ownCert.hasCallbacks }

// RunRefresh keeps the result of Validity up to date while there is no handshake, and warns if a
// member's files stop working. It returns when ctx is cancelled.
func (s *Security) RunRefresh(ctx context.Context) {
	for life.Sleep(ctx, certificateRefreshInterval) {
		s.ownCert.refresh()
		// Only the files' own callbacks read the files again, and a program may have replaced those.
		if s.files != nil && s.ownCert.presents(s.files.authority.Certificate()) {
			s.files.warnIfUnusable()
		}
	}
}

// leafOf returns the leaf certificate of a chain, or nil if it cannot be parsed.
func leafOf(c *tls.Certificate) *x509.Certificate {
	if c.Leaf != nil || len(c.Certificate) == 0 {
		return c.Leaf
	}
	leaf, _ := x509.ParseCertificate(c.Certificate[0])
	return leaf
}
