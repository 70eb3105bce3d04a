// Package credential reads the credentials of nodes and clients from the files that an operator names: the cell's secret, or a certificate
// with its key and its certificate authority.
//
// All code reads these files through this package, so that all processes of a cell interpret them in the same way.
package credential

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/config/environ"
)

const (
	secretMin = 32
	fileMax   = 1 << 20
)

// Secret reads a cell's secret. Line ends at the end of the file are no part of it, since editors and shells add them unasked.
func Secret(file string) ([]byte, error) {
	b, err := read(file)
	if err != nil {
		return nil, err
	}
	b = bytes.TrimRight(b, "\r\n")
	if len(b) < secretMin {
		return nil, fmt.Errorf("%s: %d bytes are too few for a secret; make one with: chubby secret > %s", file, len(b), file)
	}
	return b, nil
}

// NewSecret gives a secret that can be typed, sent and stored as text.
func NewSecret() string {
	b := make([]byte, 32)
	rand.Read(b) // never fails
	return hex.EncodeToString(b)
}

// Fingerprint tells two secrets apart and nothing else about them.
func Fingerprint(secret []byte) string {
	sum := sha256.Sum256(append([]byte("chubby fingerprint of a secret\n"), secret...))
	return hex.EncodeToString(sum[:2]) + "-" + hex.EncodeToString(sum[2:4])
}

// TLS makes a configuration of files in PEM. What is renewed under the same name is taken from the next connection on, the authority
// by those who look for it with AuthorityOf; if a certificate and its key do not fit each other then, the ones before stay.
//
// Before it returns, TLS calls warn with ErrSkipped if a certificate in the files does not count.
func TLS(cert, key, ca string, warn func(error)) (*tls.Config, error) {
	pool, err := newAuthority(ca, warn)
	if err != nil {
		return nil, err
	}
	p := &pair{cert: cert, key: key}
	if _, err := p.load(); err != nil {
		return nil, err
	}
	if skipped := p.last.Load().skipped; skipped != nil {
		warn(skipped)
	}
	return &tls.Config{
		RootCAs: pool, ClientCAs: pool,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return p.load() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return p.load() },
	}, nil
}

// pair is a certificate and its key on disk.
type pair struct {
	cert, key string
	last      atomic.Pointer[loaded]
}

type loaded struct {
	changed [2]time.Time // of both files
	cert    *tls.Certificate
	skipped error // what checkBundle says about the chain
}

// load gives the certificate as the files have it now.
func (p *pair) load() (*tls.Certificate, error) {
	last := p.last.Load()
	var changed [2]time.Time
	var errs [2]error
	for i, name := range []string{p.cert, p.key} {
		info, err := os.Stat(name)
		if errs[i] = err; err == nil {
			changed[i] = info.ModTime()
		}
	}
	err := errors.Join(errs[:]...)
	if last != nil && (err != nil || changed == last.changed) {
		return last.cert, nil
	}
	if err != nil {
		return nil, err
	}
	cert, certErr := readPEM(p.cert)
	key, keyErr := readPEM(p.key)
	c, err := tls.X509KeyPair(cert, key)
	switch err = cmp.Or(certErr, keyErr, err); {
	case err == nil:
		p.last.Store(&loaded{changed, &c, checkBundle(p.cert, cert)})
		return &c, nil
	case last != nil: // one of the two is not written yet
		return last.cert, nil
	}
	return nil, fmt.Errorf("%s, %s: %w", p.cert, p.key, err)
}

func read(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		if cause := environ.CheckLiteral(file); cause != nil {
			err = fmt.Errorf("%w; %w", err, cause)
		}
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, fileMax+1))
	if err == nil && len(b) > fileMax {
		err = fmt.Errorf("%s: more than %d bytes", file, fileMax)
	}
	return b, err
}
