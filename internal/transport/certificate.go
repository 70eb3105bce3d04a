package transport

import (
	"crypto/tls"
	"sync"
	"time"
)

// certificateEvery is how often functions that give certificates are asked again: a node whose streams all stand shows nobody
// the certificate that it has been given meanwhile.
const certificateEvery = time.Minute

// ownCertificate knows when the certificates end by which this node proves who it is. The zero value knows none.
type ownCertificate struct {
	fixed validity // of those in the configuration; zero = there are none, or they have no end
	names []string // in those of the configuration
	given bool     // there are functions that give others

	mu    sync.Mutex
	asked [2]certificateRequest // as a server, as a client
}

// certificateRequest is what the user's function was last asked for a certificate, and how long that is good which it gave.
type certificateRequest struct {
	again func() (*tls.Certificate, error)
	good  validity
	names []string
}

// validity is from when until when a certificate is good.
type validity struct{ from, ends time.Time }

// watch has conf, which is the user's, tell which certificates it gives.
func (o *ownCertificate) watch(conf *tls.Config) {
	o.given = conf.GetCertificate != nil || conf.GetClientCertificate != nil
	if serve := conf.GetCertificate; serve != nil {
		conf.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return o.ask(0, func() (*tls.Certificate, error) { return serve(hello) })
		}
	}
	if present := conf.GetClientCertificate; present != nil {
		conf.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return o.ask(1, func() (*tls.Certificate, error) { return present(request) })
		}
		if conf.GetCertificate != nil {
			return // the fixed ones are shown to nobody
		}
	}
	for i := range conf.Certificates {
		o.fixed = earlier(o.fixed, validityOf(&conf.Certificates[i]))
		o.names = append(o.names, certificateNames(leafOf(&conf.Certificates[i]))...)
	}
}

func (o *ownCertificate) ask(side int, get func() (*tls.Certificate, error)) (*tls.Certificate, error) {
	c, err := get()
	if err == nil && c != nil {
		good, names := validityOf(c), certificateNames(leafOf(c))
		o.mu.Lock()
		o.asked[side] = certificateRequest{get, good, names}
		o.mu.Unlock()
	}
	return c, err
}

// askAgain repeats the last questions.
func (o *ownCertificate) askAgain() {
	for side := range o.asked {
		o.mu.Lock()
		q := o.asked[side]
		o.mu.Unlock()
		if q.again != nil {
			o.ask(side, q.again) // if it fails, what it gave last holds
		}
	}
}

// first gives that of them which ends first; zero = none is known that does.
func (o *ownCertificate) first() validity {
	o.mu.Lock()
	defer o.mu.Unlock()
	return earlier(o.fixed, earlier(o.asked[0].good, o.asked[1].good))
}

// earlier gives what ends first, and takes zero for never.
func earlier(a, b validity) validity {
	if a.ends.IsZero() || !b.ends.IsZero() && b.ends.Before(a.ends) {
		return b
	}
	return a
}

func validityOf(c *tls.Certificate) validity {
	leaf := leafOf(c)
	if leaf == nil {
		return validity{} // a handshake will say what is wrong
	}
	return validity{leaf.NotBefore, leaf.NotAfter}
}

// Certificate gives from when until when the certificate is good by which this node proves who it is, zero if it has none that
// ends, or has not been asked for one yet.
func (t *Transport) Certificate() (from, ends time.Time) {
	if t.c.Security == nil {
		return from, ends
	}
	first := t.c.Security.own.first()
	return first.from, first.ends
}

// renew keeps that true while no stream begins.
func (t *Transport) renew() {
	tick := time.NewTicker(certificateEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			t.c.Security.own.askAgain()
		case <-t.ctx.Done():
			return
		}
	}
}
