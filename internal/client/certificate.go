package client

import (
	"fmt"
	"time"
)

// CertificateMessage is the log message of a Client whose certificate expires soon, or has expired.
const CertificateMessage = "client's certificate must be renewed"

const (
	// A Client warns in the last twelfth of its certificate's life, which spares a certificate that is
	// renewed after 90% of its life.
	expiryNoticeDivisor = 12
	maxExpiryNotice     = 14 * 24 * time.Hour

	expiryCheckInterval   = time.Minute
	expiryWarningInterval = 24 * time.Hour // for the same expiry
)

// watchCertificate warns of the certificate's expiry until the Backend closes. Open connections outlive
// a certificate, so nothing else shows the expiry before the members restart.
func (r *Backend) watchCertificate() {
	var warnedOf, warnedAt time.Time
	for security := r.opts.Security; sleep(r.ctx, expiryCheckInterval, nil); {
		from, ends := security.ClientValidity()
		if !expiresSoon(from, ends) || ends.Equal(warnedOf) && time.Since(warnedAt) < expiryWarningInterval {
			continue
		}
		security.Refresh() // The certificate may have been renewed within the last minute.
		if from, ends = security.ClientValidity(); expiresSoon(from, ends) {
			warnedOf, warnedAt = ends, time.Now()
			r.opts.Logger.Warn(CertificateMessage,
				"err", fmt.Errorf("the certificate or its CA is valid only until %s", ends.Format(time.RFC3339)),
				"cure", "renew it, or the client is locked out when it must reconnect, as after a member's restart")
		}
	}
}

// expiresSoon reports whether a certificate with this validity needs a warning. Zero times mean that no
// certificate is known yet.
func expiresSoon(from, ends time.Time) bool {
	return !ends.IsZero() && time.Until(ends) < min(maxExpiryNotice, ends.Sub(from)/expiryNoticeDivisor)
}
