package credential

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"weak"
)

// Authority is a file with the certificates of those who sign for a cell. It is read anew for each handshake, so that an authority
// can be replaced by another one while the cell runs.
type Authority struct {
	file     string
	given    *x509.CertPool // what TLS gave away
	last     atomic.Pointer[trusted]
	troubled atomic.Bool // the file cannot be taken, and somebody was told
}

type trusted struct {
	text []byte // in PEM
	pool *x509.CertPool
}

// authorities are those whose pools are in use, by weak.Pointer[x509.CertPool]. A tls.Config has no place for them, and copies of it
// keep the pool.
var authorities sync.Map

// newAuthority reads a file into a pool, by which AuthorityOf knows it.
func newAuthority(file string, warn func(error)) (*x509.CertPool, error) {
	text, err := readPEM(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s: there is no certificate in PEM in it", file)
	}
	if skipped := checkBundle(file, text); skipped != nil {
		warn(skipped)
	}
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		return pool, nil // a pipe, as of a shell's <(command), gives its text once, and may have who asks again wait for ever
	}
	a := &Authority{file: file, given: pool.Clone()} // a copy: the pool goes when its users do, and this with it
	a.last.Store(&trusted{text, a.given})
	key := weak.Make(pool)
	authorities.Store(key, a)
	runtime.AddCleanup(pool, func(key weak.Pointer[x509.CertPool]) { authorities.Delete(key) }, key)
	return pool, nil
}

// AuthorityOf gives the file that TLS read into pool. It is nil if pool is somebody else's, or has been added to: then it is what its
// owner made of it and not the file.
func AuthorityOf(pool *x509.CertPool) *Authority {
	if a, ok := authorities.Load(weak.Make(pool)); ok && pool.Equal(a.(*Authority).given) {
		return a.(*Authority)
	}
	return nil
}

// Now gives the certificates that the file has now. While it cannot be read, or is not written to its end, those that it had last
// stay, and the first who asks gets the reason too. The first who gets a new text also gets its ErrSkipped.
func (a *Authority) Now() (*x509.CertPool, error) {
	last := a.last.Load()
	text, err := readPEM(a.file)
	pool := last.pool
	if err == nil && !bytes.Equal(text, last.text) {
		if pool = x509.NewCertPool(); !pool.AppendCertsFromPEM(text) || cutOff(text) {
			err = fmt.Errorf("%s: it is empty, or ends in the middle of a certificate", a.file)
		} else {
			a.last.Store(&trusted{text, pool}) // whoever read it earlier and comes later is put right by the next
			a.troubled.Store(false)
			return pool, checkBundle(a.file, text)
		}
	}
	if err == nil {
		a.troubled.Store(false)
		return pool, nil
	}
	if a.troubled.Swap(true) {
		err = nil
	}
	return last.pool, err
}

// cutOff reports whether the last block of text in PEM has no end.
func cutOff(text []byte) bool {
	i := bytes.LastIndex(text, []byte("-----BEGIN"))
	if i < 0 {
		return true
	}
	block, _ := pem.Decode(text[i:])
	return block == nil
}
